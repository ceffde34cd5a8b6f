"""Download wheels for a host's platform, on the submitter.

`pip download --platform` still evaluates environment markers for the machine that it runs on: on a Mac it would leave
out the CUDA libraries that torch needs on Linux. So pip downloads without dependencies, and this module follows them.
"""

import re
import subprocess
import sys
import sysconfig
import tempfile
import threading
import zipfile
from collections.abc import Callable, Mapping, Sequence
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name, parse_wheel_filename

from kuiper.agent.builds import Failed
from kuiper.cluster.files import make_folder
from kuiper.cluster.paths import cache_folder
from kuiper.cluster.prepare.packages import Packages, dependencies

LEGACY_TAGS = {17: "manylinux2014", 12: "manylinux2010", 5: "manylinux1"}
"""Older names of platforms, by the minor version of glibc."""
MAX_ROUNDS = 50
_one_download = threading.Lock()


class Wheels:
    """Wheels for one platform, kept in this user's cache.

    Args:
        system: of the host; see agent/survey.py.
        python: its version, such as "3.14".
        report: called with each line of progress.
    """

    def __init__(self, system: Mapping[str, str], python: str, report: Callable[[str], None]) -> None:
        machine, self._report = system["machine"], report
        if glibc := re.search(r"2\.(\d+)", system["libc"]):
            minors = range(int(glibc[1]), 4, -1)
            tags = [tag for minor in minors for tag in (f"manylinux_2_{minor}", LEGACY_TAGS.get(minor)) if tag]
        else:
            tags = ["musllinux_1_2", "musllinux_1_1"]
        platforms = [f"--platform={tag}_{machine}" for tag in (*tags, "linux")]
        self._options = ["--only-binary=:all:", "--implementation=cp", f"--python-version={python}", *platforms]
        self._folder = cache_folder() / "wheels" / re.sub(r"[^\w.]", "_", f"{python}-{tags[0]}-{machine}")

    def uv(self) -> Path:
        """Return the wheel of uv.

        Raises:
            Failed: it cannot be downloaded.
        """
        with _one_download:
            return self._get({"uv": SpecifierSet()}, self._folder)["uv"]

    def all_of(
        self, packages: Packages, builds: Mapping[str, str], markers: Mapping[str, str]
    ) -> tuple[list[Path], list[str]]:
        """Return the wheels of these packages and their dependencies, and the requirements that install them.

        Args:
            builds: acceptable builds of torch, each with its index; empty for the default one.
            markers: the host's environment markers.

        Raises:
            Failed: one cannot be downloaded.
        """
        with _one_download:
            chosen = self._torch(packages.pins, builds)
            given = [Requirement(line) for line in (*packages.libraries, *packages.requirements)]
            given = [wanted for wanted in given if not wanted.marker or wanted.marker.evaluate(dict(markers))]
            for wanted in given:
                if wanted.url:
                    chosen[canonicalize_name(wanted.name)] = self._from_source(f"{wanted.name} @ {wanted.url}", None)
                    wanted.url = None
            given.append(Requirement(f"torch=={parse_wheel_filename(chosen['torch'].name)[1]}"))
            return self._closure(given, chosen, packages.pins, markers), list(map(str, given))

    def _torch(self, pins: Mapping[str, str], builds: Mapping[str, str]) -> dict[str, Path]:
        """Download torch, and torchvision if it has that build too, from pip's sources or else PyTorch's index."""
        if not builds:
            return self._get({"torch": SpecifierSet(f"=={pins['torch']}")}, self._folder)
        reason = ""
        for from_index in (False, True):
            for build, index in builds.items():
                source = ["--retries=1", *([f"--index-url={index}"] if from_index else [])]
                found: dict[str, Path] = {}
                try:
                    for name in (name for name in ("torch", "torchvision") if name in pins):
                        found |= self._get(
                            {name: SpecifierSet(f"=={pins[name]}+{build}")}, self._folder / build, source
                        )
                except Failed as error:
                    reason = str(error)
                if found:
                    return found
        raise Failed(f"no source has torch {pins['torch']} as {' or '.join(builds)}: {reason}")

    def _closure(
        self, given: list[Requirement], fixed: dict[str, Path], pins: Mapping[str, str], markers: Mapping[str, str]
    ) -> list[Path]:
        """Add the dependencies of the chosen wheels until nothing changes. The host's installer checks the result."""
        chosen, needed = dict(fixed), list(given)
        for _ in range(MAX_ROUNDS):
            ranges: dict[str, SpecifierSet] = {}
            extras: dict[str, set[str]] = {}
            for wanted in needed:
                name = canonicalize_name(wanted.name)
                pinned = SpecifierSet(f"=={pins[name]}" if name in pins else "")
                ranges[name] = ranges.get(name, pinned) & wanted.specifier
                extras[name] = extras.get(name, set()) | wanted.extras
            chosen = fixed | self._get({name: ranges[name] for name in ranges.keys() - fixed.keys()}, self._folder)
            below = [one for name in extras for one in dependencies(_metadata(chosen[name]), extras[name], markers)]
            if {*map(str, needed)} == {*map(str, [*given, *below])}:
                return sorted(chosen.values())
            needed = [*given, *below]
        raise Failed("the versions of the dependencies do not settle")

    def _get(self, wanted: Mapping[str, SpecifierSet], folder: Path, source: Sequence[str] = ()) -> dict[str, Path]:
        """Return a wheel for each package, from the cache or else downloaded."""
        lacking = [f"{name}{wanted[name]}" for name in sorted(wanted) if not _newest(folder, name, wanted[name])]
        while lacking:
            self._report(f"downloading {lacking[0]}{f' and {len(lacking) - 1} more' if lacking[1:] else ''} here")
            try:
                self._pip(["download", *self._options, *source, *lacking], folder, "--dest")
                break
            except Failed as error:
                named = re.search(r"No matching distribution found for ([\w.-]+)", error.args[0])
                name = canonicalize_name(named[1]) if named else ""
                if name not in wanted or name.startswith("torch") or error.offline:
                    raise
                self._from_source(f"{name}{wanted[name]}", folder)
                lacking.remove(f"{name}{wanted[name]}")
        found = {name: wheel for name in wanted if (wheel := _newest(folder, name, wanted[name]))}
        if wanted.keys() - found.keys():
            raise Failed(f"pip downloaded no wheel of {', '.join(wanted.keys() - found.keys())}")
        return found

    def _from_source(self, requirement: str, folder: Path | None) -> Path:
        """Build the wheel of a package that has none; only pure Python will run on the host."""
        self._report(f"building {requirement.partition(' ')[0]} here")
        [wheel] = self._pip(["wheel", requirement], folder or self._folder / "urls", "--wheel-dir", pure=True)
        return wheel

    def _pip(self, words: Sequence[str], folder: Path, into: str, pure: bool = False) -> list[Path]:
        """Run pip, and move the wheels that it wrote into `folder`, so that the cache has only complete ones."""
        bundled = sorted(
            Path(sysconfig.get_path("stdlib")).glob("ensurepip/_bundled/pip-*.whl")
        )  # uv's environments lack pip
        pip = ["-m", "pip"] if find_spec("pip") or not bundled else [f"{bundled[-1]}/pip"]
        with tempfile.TemporaryDirectory(prefix=".", dir=make_folder(folder)) as temporary:
            argv = [sys.executable, *pip, *words, "--no-deps", "--no-input", "--disable-pip-version-check"]
            done = subprocess.run([*argv, "-q", into, temporary], capture_output=True, text=True, errors="replace")
            if done.returncode:
                raise Failed(done.stderr)
            wheels = list(Path(temporary).glob("*.whl"))
            if pure and not all(wheel.name.endswith("-none-any.whl") for wheel in wheels):
                raise Failed(f"{words[-1]} has compiled code, and no wheel for the host's platform")
            return [wheel.replace(folder / wheel.name) for wheel in wheels]


def _newest(folder: Path, name: str, versions: SpecifierSet) -> Path | None:
    """Return the newest wheel of a package in a folder that has one of these versions."""
    parsed = {wheel: parse_wheel_filename(wheel.name) for wheel in folder.glob("*.whl")}
    fitting = [wheel for wheel, about in parsed.items() if about[0] == name and versions.contains(about[1], True)]
    return max(fitting, key=lambda wheel: parsed[wheel][1], default=None)


def _metadata(wheel: Path) -> metadata.PackageMetadata:
    with zipfile.ZipFile(wheel) as archive:
        [name] = (name for name in archive.namelist() if re.fullmatch(r"[^/]+\.dist-info/METADATA", name))
        return metadata.PathDistribution(zipfile.Path(archive, name.removesuffix("METADATA"))).metadata
