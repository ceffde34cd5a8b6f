"""Find the tests and the modules that were added or changed recently, according to git."""

import ast
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

HOURS, COMMITS = 12, 20
"""A change is recent if it is uncommitted, or lies within either of these before the last commit."""
FOLDERS = {"cluster": {"control_plane", "cluster"}, "algorithms": {"algorithms", "reference"}}
"""The folders of a package's tests, where they are not just named after it."""


class Changes(NamedTuple):
    tests: set[str]
    """The ids of changed tests. A function that has only moved or got other comments has not changed."""
    modules: dict[str, dict[str, int]]
    """For each changed module, the test files that concern it and their distance from it."""


def recent_changes(root):
    """Return the recent changes of a repository. Without git, there are none."""

    def git(*words):
        return subprocess.run(["git", "-C", root, *words], capture_output=True, text=True, check=True).stdout

    def changed(kinds, pattern):
        return git("diff", "--name-only", "--relative", "--no-renames", f"--diff-filter={kinds}", base, "--", pattern).splitlines()

    def written(pattern):
        return changed("AM", pattern) + git("ls-files", "--others", "--exclude-standard", pattern).splitlines()

    try:
        commits = [line.split() for line in git("log", "--first-parent", "--format=%H %ct").splitlines()]
        since = int(commits[0][1]) - 3600 * HOURS
        base = next((commit for commit, time in commits[COMMITS:] if int(time) < since), commits[-1][0])
        before = {code for path in changed("DM", "*/test_*.py") for code in _functions(git("show", f"{base}:./{path}")).values()}
        paths, sources = written("*/test_*.py"), written("kuiper")
    except (OSError, subprocess.CalledProcessError):
        return Changes(set(), {})
    tests = {f"{path}::{name}" for path in paths for name, code in _functions((root / path).read_text()).items() if code not in before}
    return Changes(tests, related_test_files(root, sources))


def related_test_files(root, sources):
    """Return `Changes.modules` for these files of the package.

    The distance is 1 for a test file that imports the module. For others it is 3 if they are in the folder of its
    package and mention its name, and 9 if only one of these holds.
    """
    texts = {str(path.relative_to(root)): path.read_text() for path in sorted(root.glob("tests/**/test_*.py"))}
    words = {file: set(re.findall(r"\w+", text)) for file, text in texts.items()}
    related = {}
    for source in map(Path, sources):
        module = ".".join(source.with_suffix("").parts).removesuffix(".__init__")
        parent, _, name = module.rpartition(".")
        folders = FOLDERS.get(source.parts[1], {source.parts[1]})
        imports = re.compile(rf"from (?:{module} import|{parent} import .*\b{name}\b)")
        related[module] = distances = {}
        for file, text in texts.items():
            mentions, is_beside = name in words[file], not folders.isdisjoint(file.split("/"))
            if mentions and imports.search(text):
                distances[file] = 1
            elif mentions or is_beside:
                distances[file] = 3 if mentions and is_beside else 9
    return related


def _functions(source):
    """Return the code of each test function, together with the tables that its decorators name."""
    body = ast.parse(source).body
    tables = {ast.unparse(node.targets[0]): node for node in body if isinstance(node, ast.Assign)}
    found = {}
    methods = [(f"{node.name}::", each) for node in body if isinstance(node, ast.ClassDef) for each in node.body]
    for prefix, node in [("", node) for node in body] + methods:
        if isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
            names = [each.id for decorator in node.decorator_list for each in ast.walk(decorator) if isinstance(each, ast.Name)]
            found[prefix + node.name] = "".join(map(ast.dump, [node, *(tables[name] for name in names if name in tables)]))
    return found
