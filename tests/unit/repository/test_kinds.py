"""The manager and the analysis ask what a job has. Few files ask whether it is a script."""

import re
from pathlib import Path

import kuiper
from kuiper.kinds.base import JobKind

ROOT = Path(kuiper.__file__).parent
SOURCES = {str(path.relative_to(ROOT)): path.read_text() for path in ROOT.rglob("*.py") if not {"kinds", "script"} & set(path.relative_to(ROOT).parts)}
BY_NAME = r"\b(is_script|(has|runs|names)_script|uses_engine|ScriptJob|TrainingJob)\b"
BY_DATA = r"""program [!=]= "|[!=]= "script"\s*[:)\n]|"(script|command_line)" (not )?in \w*(conf|job)\w*\b(?!\.job_conf)|(conf|job|run)["\]]*\.(get|mentions)\("(script|command_line)"\)"""
FACTS = [*(name for name, kind in JobKind.__annotations__.items() if "bool" in str(kind)), "needs_torch"]


def files_with(pattern: str) -> list[str]:
    return sorted(name for name, text in SOURCES.items() if re.search(pattern, text))


def test_at_most_20_files_ask_whether_a_job_is_a_script():
    asking = files_with(f"{BY_NAME}|{BY_DATA}")
    assert "registry.py" in asking and len(asking) <= 20, asking


def test_no_fact_about_a_job_becomes_another_name_for_that_question():
    """With two kinds, each fact also tells them apart. One that the manager reads everywhere has lost its meaning."""
    counts = {fact: len(files_with(rf"(kind|spec|kind_of\(\w+\))\.{fact}\b")) for fact in FACTS}
    assert min(counts.values()) > 0 and max(counts.values()) <= 12, counts
