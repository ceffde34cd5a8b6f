"""Make sure that every value of `script.flags`, and `script.resume`, reaches the script."""

import os
import re
from collections.abc import Sequence
from typing import Any

from kuiper.config.script.command_line import line_of
from kuiper.config.script.compose import compose_script, location_of
from kuiper.config.script.references import FLAGS
from kuiper.kinds.script.sources import Sources
from kuiper.results.script_options import option_of
from kuiper.spec.job import Spec
from kuiper.spec.schema import Problem

_READS_ARGUMENTS = re.compile(r"\$\{?[1-9@*#]|getopts|\bfor \w+\s*(;|do)")


def complete_flags(spec: Spec, config: dict[str, Any], sources: Sources) -> list[Problem]:
    """Add the words of flags that are true, false or lists. Return a problem for each that the script would not get."""
    script, line = config["conf"]["script"], config["job"]["command_line"]
    problems, words = [], list(line["words"])
    for name, value in script["flags"].items():
        option, reference, fault = option_of(name), f"${{{FLAGS}{name}}}", None
        own = sources.options.declared.get(option, {})
        if reference in script["command"]:
            if own and not _is_passed(option, reference, script["command"]):
                message = f"is only part of a name in script.command, so the script's own {option} does not get it"
                fault = message, f"add `{option} {reference}` to the command"
        elif value is None:
            if spec.cell and FLAGS + name in spec.cell.labels and (default := sources.options.default(option)):
                message = f"is null, so the row `none` would show the script's default, {default}"
                fault = message, "write that default, or the script's own word for none"
        elif not own and (other := sources.options.respelled(option)):
            fault = f"is passed as {option}, and the script declares {other}", f"write `{other.lstrip('-')}`"
        elif shell_script := _script_without_arguments(words, sources):
            fault = f"is appended to {shell_script}, which reads no arguments", 'pass them on there with "$@"'
        elif value is False and (negation := sources.options.words_for_false(option)) is not None:
            words += negation
        elif value is False:
            message = f"is false, and the script's sources show no way to turn {option} off"
            fault = message, 'write null to leave the flag out, or pass a value in quotes: "False" or "0"'
        elif value is True and sources.options.needs_value(option):
            fault = (
                f"is true, and the script's {option} needs a value",
                'write the script\'s own word in quotes: "True"',
            )
        elif value is True:
            end = len(words) - words[::-1].index(option.replace("$", "$$"))
            words[end:end] = sources.options.value_for(option, True)
        elif isinstance(value, list) and "absl" in own:
            start = len(words) - 1 - words[::-1].index(option)
            end = start + 1 + len(value)
            if spelled := sources.options.words_for_list(option, words[start + 1 : end]):
                words[start:end] = spelled
            else:
                fault = f"has {len(value)} values, which the script's {option} cannot take", "write one value"
        elif str(value).lower() in ("false", "0") and (own.get("type") == "bool" or own.get("negation")):
            fault = f"is {value!r}, and any value turns the script's {option} on", "write false, without quotes"
        if fault:
            problems.append(Problem(location_of(spec, FLAGS + name), f"job_conf.{FLAGS}{name}", *fault))
    config["job"]["command_line"] = line_of(line["variables"], words)
    return problems


def _is_passed(option: str, reference: str, command: str) -> bool:
    """Return True if a command has the option, or the reference as a value of its own."""
    as_value = rf"""\s([^\s/]*=)?["']?{re.escape(reference)}["']?(\s|$)"""
    return bool(re.search(rf"{as_value}|\s{re.escape(option)}[\s=]", command))


def _script_without_arguments(words: Sequence[str], sources: Sources) -> str:
    """Return the shell script that a command runs if it never reads its arguments, and otherwise ""."""
    path = os.path.normpath(words[1] if words[0] in ("bash", "sh") and words[1:] else words[0])
    return path if path.endswith(".sh") and not _READS_ARGUMENTS.search(sources.texts.get(path, "$@")) else ""


def resume_words(spec: Spec) -> dict[str, list[str]]:
    """Return `script.resume` of each job of a spec. It is no part of a run's identity, so it may be added later."""
    return {one.job_name: compose_script(one).job.get("resume_words", []) for one in spec.each() if one.is_script}
