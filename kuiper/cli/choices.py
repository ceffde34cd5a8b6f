"""kuiper choices: list what a spec can choose."""

from typing import Annotated

import typer

from kuiper.cli.options import AsJson, Detailed, Quiet


def group_names(incomplete: str) -> list[str]:
    """Return the groups that begin with what was typed."""
    from kuiper.cli.choice_tables import groups

    return [name for name in groups() if name.startswith(incomplete)]


def choices(
    group: Annotated[
        str,
        typer.Argument(
            metavar="NAME", help="A group, such as aggregator, or a choice, such as krum.", autocompletion=group_names
        ),
    ] = "",
    markdown: Annotated[bool, typer.Option("--markdown", help="Print a Markdown table.")] = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Detailed = False,
) -> None:
    """List the algorithms, aggregators, attacks and other choices.

    With a group, list its choices. With a choice, show its parameters and source; -v does that for a whole group.
    """
    from kuiper.cli.choice_tables import print_choices

    print_choices(group, markdown, as_json, verbose)
