"""kuiper topology: draw a graph of gossip, and tell how fast nodes agree on it."""

import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.display.output import print_json
from kuiper.display.wrapping import say
from kuiper.errors import SpecError, UsageError

if TYPE_CHECKING:
    from kuiper.topology import Topology

DRAWN_NODES = 300
"""More are a blot."""


def graph_names(incomplete: str) -> list[str]:
    """Return the graphs that begin with what was typed."""
    from kuiper import registry

    return [name for name in registry.table("topology") if name.startswith(incomplete)]


def topology(
    graph: Annotated[
        str, typer.Argument(metavar="GRAPH", help="A topology name, as in a spec: ring.", autocompletion=graph_names)
    ],
    parameters: Annotated[
        list[str] | None, typer.Argument(metavar="[PARAMETER=VALUE]...", help="Its parameters: weights=lazy.")
    ] = None,
    nodes: Annotated[int, typer.Option("--nodes", "-n", min=1, help="Number of nodes.")] = 16,
    seed: Annotated[int, typer.Option(min=0, help="Seed for random graphs.")] = 1,
    output: Annotated[
        Path | None,
        typer.Option(
            "--output", "-o", metavar="FILE", help="The image to write: .png, .pdf, .svg or .eps. Default: GRAPH.png."
        ),
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Draw a gossip graph and print its spectral gap.

    The output also lists the gossip algorithms that can use the graph. The spectral gap is 1 minus the worst-case
    factor by which one exchange shrinks the nodes' distance from their mean.
    """
    from kuiper import registry
    from kuiper.analysis.graph import draw
    from kuiper.analysis.plot import check_output
    from kuiper.topology import Topology
    from kuiper.topology.limits import check_size
    from kuiper.topology.spectrum import facts

    output = Path(f"{graph}.png") if output is None else output
    check_output(output)
    conf = registry.chosen("topology", {graph: dict(_split(parameters or ()))})
    made = Topology(registry.function(conf), nodes, seed, conf["weights"])
    if made.is_complete:
        check_size(nodes, nodes * (nodes - 1))
    found = facts(made)
    runs, lacks = _algorithms(made)
    drawn = draw(made, output) if nodes <= DRAWN_NODES else None
    if as_json:
        picture = None if drawn is None else str(drawn)
        print_json({"graph": graph, "nodes": nodes, **found, "algorithms": runs, "lacks": lacks, "picture": picture})
    elif quiet:
        print(_number(found["spectral_gap"]))
    else:
        say(*_lines(graph, conf["weights"], made, found))
        say(f"algorithms      {', '.join(runs)}")
        for names, reason in _by_reason(lacks):
            say(f"  not {names}: {reason}")
        say(f"picture         {drawn or f'none of more than {DRAWN_NODES} nodes'}")


def _split(parameters: Sequence[str]) -> Iterator[tuple[str, Any]]:
    import yaml

    for word in parameters:
        name, equals, value = word.partition("=")
        if not equals:
            raise UsageError(f"{word!r} is no parameter", "write PARAMETER=VALUE, such as weights=lazy")
        yield name, yaml.safe_load(value)


def _algorithms(made: Topology) -> tuple[list[str], dict[str, str]]:
    """Return the algorithms that run on a graph, and what it lacks for each of the others."""
    from kuiper import registry
    from kuiper.topology.needs import missing

    gossip = {name: conf for name, conf in registry.table("algorithm").items() if registry.uses(conf, "topology")}
    reasons = {name: missing(made, conf.get("_graph_") or (), name)[0] for name, conf in gossip.items()}
    runs = [name for name, reason in reasons.items() if not reason]
    if not runs:
        name, reason = next(iter(reasons.items()))
        raise SpecError(f"topology: {reason}", missing(made, (), name)[1] or "choose another graph")
    return runs, {name: reason for name, reason in reasons.items() if reason}


def _by_reason(lacks: dict[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the names of the algorithms that lack the same, and the reason without a name."""
    reasons: dict[str, list[str]] = {}
    for name, reason in lacks.items():
        reasons.setdefault(reason.removeprefix(f"{name} "), []).append(name)
    for reason, names in reasons.items():
        yield ", ".join(names), f"it {reason}" if len(names) == 1 else f"they need{reason.removeprefix('needs')}"


def _lines(graph: str, weights: str, made: Topology, found: dict[str, Any]) -> Iterator[str]:
    """Yield what is known of a graph."""
    least, most = found["degree"]
    yield f"{graph}, {made.nodes} nodes, weights {weights}" + (", another graph at each step" if made.changes else "")
    yield f"neighbours      {least} per node" if least == most else f"neighbours      {least} to {most} per node"
    yield f"messages        {found['edges']} per exchange"
    shrinks = found["contraction"]
    if shrinks is None:
        yield "spectral gap    too small to compute for so many nodes"
    elif shrinks == 0:
        after = "some exchanges, one after the other, give" if made.changes else "one exchange gives"
        yield f"spectral gap    1: {after} every node the mean"
    elif shrinks < 1:
        exchanges = math.ceil(math.log(100) / -math.log(shrinks))
        yield f"spectral gap    {_number(1 - shrinks)}: {exchanges} exchanges take nodes 100 times closer to the mean"
    else:
        yield "spectral gap    0: exchanges need not bring nodes nearer to their mean"
    if found["diameter"] is not None:
        yield f"diameter        {found['diameter']}"


def _number(value: float | None) -> str:
    return "unknown" if value is None else f"{value:.3g}"
