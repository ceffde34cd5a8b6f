"""The pages: generated parts are current, links lead somewhere, commands and specs are ones that exist."""

import configparser
import re
import shlex
from pathlib import Path

import pytest
import yaml

from docs import api, generate
from kuiper import __version__, registry
from kuiper.boundary import functions
from kuiper.cli.app import command
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec import schema
from kuiper.spec.schema import InvalidSpec

ROOT = Path(__file__).parents[3]
PAGES = [*ROOT.glob("*.md"), *ROOT.glob("docs/*.md"), *ROOT.glob("examples/*.md"), *ROOT.glob("evals/**/*.md")]
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)


@pytest.mark.full_run
def test_generated_pages_are_current() -> None:
    for page, text in generate.pages().items():
        assert (ROOT / "docs" / page).read_text() == text, f"{page}: run `python -m docs.generate`"


@pytest.mark.full_run
@pytest.mark.docs
def test_the_table_of_features_is_what_check_accepts() -> None:
    assert (ROOT / "docs" / "features.md").read_text() == generate.features_page(), "run `python -m docs.generate`"


def test_the_api_reference_lists_the_names_that_the_guides_mention() -> None:
    guides = [page for page in ROOT.glob("docs/*.md") if page.name not in ("api.md", "architecture.md", "corrections.md")]
    mentioned = {name for page in guides for name in re.findall(r"`(kuiper(?:\.\w+)+)", page.read_text())}
    listed = {name.replace(":", ".") for name in api.public()}
    assert "kuiper.selection.Selector" in mentioned
    assert not mentioned - listed - {name.rpartition(".")[0] for name in listed}


def test_the_install_lines_of_the_extras_are_those_of_the_package() -> None:
    (setup := configparser.ConfigParser()).read(ROOT / "setup.cfg")
    extras = setup["options.extras_require"]
    section = (ROOT / "docs" / "tutorial.md").read_text().partition("## Extras")[2]
    documented = set()
    for names, line in re.findall(r"^\| (`.*?) \|.*`pip install (.*)` \|$", section, re.MULTILINE):
        documented.update(names := re.findall(r"\w+", names))
        assert set(shlex.split(line)) == {wanted for name in names for wanted in extras[name].split()}
    assert documented == set(extras) - {"docs", "evals", "lint", "test"}


def test_every_key_of_job_conf_has_one_topic() -> None:
    listed = " ".join(generate.TOPICS.values()).split()
    assert sorted(listed) == sorted(schema.VALUES), "list each key once in TOPICS of docs/generate.py"


def test_a_key_without_a_topic_is_still_in_the_reference() -> None:
    text = generate.keys_by_topic({**schema.VALUES, "added": schema.VALUES["seed"]})
    assert re.findall(r"^\| `(\w+)`", text.partition("### Other keys")[2], re.MULTILINE) == ["added"]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_leads_to_a_file_and_a_heading(page: Path) -> None:
    text = BLOCK.sub("", page.read_text())
    for target in re.findall(r"\]\(([^)\s]+)\)", text):
        if re.match(r"[a-z]+:", target):
            continue
        path, _, anchor = target.partition("#")
        found = (page.parent / path).resolve() if path else page
        assert found.exists(), f"{target} is not there"
        assert not anchor or anchor in anchors(found), f"{target}: no such heading"


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives the headings of a page."""
    headings = re.findall(r"^#+ (.*)$", BLOCK.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_the_menu_of_the_site_has_every_page() -> None:
    menu = re.findall(r"[\w/-]+\.md", str(yaml.safe_load((ROOT / "mkdocs.yml").read_text())["nav"]))
    assert {page.name for page in ROOT.glob("docs/*.md")} <= set(menu)


def test_every_command_of_the_pages_has_a_verb_and_options_that_exist() -> None:
    commands = command().commands
    for page in PAGES:
        for language, text in BLOCK.findall(page.read_text()):
            for line in text.splitlines() if language == "bash" else ():
                words = shlex.split(line, comments=True)
                if words[:2] == ["python", "manager.py"]:
                    known = {name for parameter in commands[words[2]].params for name in parameter.opts}
                    assert {word for word in words[3:] if word.startswith("-")} <= known, f"{page.name}: {line}"


def validate(text: str, folder: Path) -> None:
    """Raise InvalidSpec unless a spec is valid, the job_conf of each of its jobs included."""
    (folder / "conf.yml").write_text(text)
    for job in load(folder / "conf.yml").each():
        compose(job)


def test_a_spec_with_a_wrong_job_conf_is_not_one(tmp_path: Path) -> None:
    text = (ROOT / "configs" / "quickstart.yml").read_text()
    validate(text, tmp_path)
    with pytest.raises(InvalidSpec, match="no_such"):
        validate(re.sub(r"aggregator: .*", "aggregator: no_such", text), tmp_path)


def test_every_whole_spec_of_the_pages_is_one(tmp_path: Path) -> None:
    """One that allows modules is checked and run with the files beside it, in tests/integration/repository/test_readme.py."""
    wrong = []
    for page in PAGES:
        for language, text in BLOCK.findall(page.read_text()):
            spec = yaml.safe_load(text) if language == "yaml" else None
            if spec and (named := re.match(r"# (\w+\.yml)\n", text)):  # A later spec may inherit from it.
                (tmp_path / named[1]).write_text(text)
            if spec and "job_name" in spec and "allow" not in spec:
                try:
                    validate(text, tmp_path)
                except InvalidSpec as error:
                    wrong.append(f"{page.relative_to(ROOT)}: {error}")
    assert not wrong, "\n".join(wrong)


def test_the_settings_of_the_migration_tables_are_valid() -> None:
    tables = re.findall(r"^\|[^|]*\| (?:In kuiper|kuiper's key) \|.*\n((?:\|.*\n)+)", (ROOT / "docs" / "migrating.md").read_text(), re.MULTILINE)
    rows = "".join(tables).splitlines()
    settings = [found for row in rows for found in re.findall(r"`(\w+): ([^`]+)`", row.split("|")[2])]
    assert settings
    for key, text in settings:
        value = yaml.safe_load(text)
        if key in schema.FOLDERS:
            for choice in value if isinstance(value, list) else [value]:
                registry.chosen(key, choice)
        else:
            assert not schema.check(schema.VALUES[key], value)[1], key


def test_the_pages_that_the_source_names_exist() -> None:
    for source in [*ROOT.glob("kuiper/**/*.py"), *ROOT.glob("kuiper/**/*.yaml"), *ROOT.glob("configs/*.yml")]:
        for page, anchor in re.findall(r"(docs/[\w-]+\.md)(?:#([\w-]+))?", source.read_text()):
            assert (ROOT / page).is_file() and (not anchor or anchor in anchors(ROOT / page)), f"{source}: {page}"


def test_the_citation_names_this_version() -> None:
    assert yaml.safe_load((ROOT / "CITATION.cff").read_text())["version"] == __version__


def test_the_manual_lists_the_arguments_that_a_training_function_can_take():
    table = (ROOT / "docs" / "training-step.md").read_text().partition("| Argument | Value |")[2].partition("\n\n")[0]
    listed = {name for row in table.splitlines() for name in re.findall(r"`(\w+)`", row.partition(" | ")[0])}
    assert listed == {name for key in functions.STEPS for name in functions.ON_NODES[key].optional}
