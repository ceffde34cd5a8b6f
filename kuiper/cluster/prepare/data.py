"""A job's data on its hosts: copy the paths of the spec's `data`, and check that all hosts have the same data set.

A copy sends only the blocks that differ, and continues after an interruption. agent/copies.py is the host's side.
"""

import json
import os
import secrets
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from kuiper.agent.copies import PARTIAL, partial_name
from kuiper.agent.fingerprint import BLOCK, block_hashes, version_of, versions, versions_digest
from kuiper.agent.protocol import CopyListing, Dataset, DatasetOrder
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import Session, in_batches, in_parallel
from kuiper.cluster.prepare.findings import Finding
from kuiper.cluster.prepare.survey import ask, ask_after_setup
from kuiper.config.named_files import path_parameters
from kuiper.config.public_data import download_command
from kuiper.config.sizes import has_client_datasets
from kuiper.errors import HostError, SpecError, Unreachable
from kuiper.files.user_paths import DEFAULT_ROOT, expanded
from kuiper.kinds import kind_of
from kuiper.kinds.project import has_work_folder, missing_data
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.provision import portable
from kuiper.spec.schema import InvalidSpec, Problem

if TYPE_CHECKING:
    from kuiper.agent.protocol import Hashes
    from kuiper.spec.job import Spec

PACK_BYTES, PACK_FILES = 16 << 20, 5000
"""Limits of one request."""
COPY_TIMEOUT = 3600.0
"""Seconds for a host to list or hash its files."""
SECONDS, COMPARING = 120.0, 60.0
"""Seconds for a host's answer about the data set, setup commands included, and for reading its files."""
ATTEMPTS = 3
"""A copy is repeated if the host's files still differ, as they may while another command copies them."""


@dataclass
class Source:
    """Files of this machine, by their names below the root of a copy.

    Attributes:
        label: for messages.
        root: the folder on the hosts, where `~` is their home.
        only: the name of the one file in it; "" for a whole folder.
        paths, versions: of each file here.
    """

    label: str
    root: str
    only: str
    paths: Mapping[str, str]
    versions: Mapping[str, list[int]]
    _hashes: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def of_files(cls, label: str, root: str, files: Sequence[Path]) -> Source:
        """Return files that go into one folder."""
        versions = {file.name: version_of(file.stat()) for file in files}
        return cls(label, root, "", {file.name: str(file) for file in files}, versions)

    @cached_property
    def digest(self) -> str:
        return versions_digest(self.versions)

    def hashes(self, name: str) -> list[str]:
        """Return the hashes of a file's blocks."""
        if name not in self._hashes:
            self._hashes[name] = block_hashes(self.paths[name])
        return self._hashes[name]

    def block(self, name: str, index: int) -> bytes:
        """Read one block of a file.

        Raises:
            SpecError: the file has changed since it was listed.
        """
        with open(self.paths[name], "rb") as file:
            file.seek(index * BLOCK)
            data = file.read(BLOCK)
            if version_of(os.fstat(file.fileno())) != self.versions[name]:
                raise SpecError(f"{self.paths[name]} changed while it was copied", "try again once it is complete")
        return data


@dataclass
class Difference:
    """Difference between a source and its copy on a host.

    Attributes:
        root: of the copy, in full.
        changed: for each file to write, the indices of blocks to send, and of blocks that its earlier version has.
        equal: files with the right content that are not yet recorded as copies of this version.
        removed: files that kuiper copied and that the source no longer has.
        foreign: files with other content that kuiper did not write.
    """

    root: str
    changed: dict[str, tuple[list[int], list[int]]] = field(default_factory=dict)
    equal: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    foreign: list[str] = field(default_factory=list)

    @property
    def files(self) -> int:
        """Number of files whose content differs."""
        return len(self.changed) + len(self.removed) + len(self.foreign)

    def refuse_foreign(self, host: str) -> None:
        """Raise HostError if the copy would overwrite the host's own files."""
        if self.foreign:
            more = f" and {len(self.foreign) - 1} more files differ" if self.foreign[1:] else " differs"
            raise HostError(
                f"{host}: {self.root}/{self.foreign[0]}{more} from this machine's, "
                "and kuiper replaces only its own copies",
                "remove or rename what differs there, or take that path out of `data`",
            )


def compare(host: Host, source: Source) -> Difference:
    """Compare a source with its copy; changes nothing. Only files of another size or time are read.

    Raises:
        HostError: the copy cannot be read.
    """
    listing = _listing(host, source)
    found = Difference(listing["root"])
    if listing["same"]:
        return found
    other, found.removed = _candidates(source, listing)
    ours, begun = set(listing["ours"]), {f"{PARTIAL}/{name}" for name in listing["partial"]}
    partials = {name: f"{PARTIAL}/{partial_name(name, source.versions[name])}" for name in other}
    there: Hashes = {}
    for some in in_batches([*filter(listing["files"].__contains__, other), *begun.intersection(partials.values())]):
        there |= ask(host, ["copies", "hash", found.root, *some], f"read {source.label}", COPY_TIMEOUT)
    for name in other:
        blocks = range(-(-source.versions[name][0] // BLOCK))
        if name in there and there[name] == source.hashes(name):
            found.equal.append(name)
        elif name in there and name not in ours:
            found.foreign.append(name)
        else:
            earlier, sent = (dict(enumerate(there.get(key, ()))) for key in (name, partials[name]))
            lacking = [index for index in blocks if index not in sent or sent[index] != source.hashes(name)[index]]
            kept = [index for index in lacking if index in earlier and earlier[index] == source.hashes(name)[index]]
            found.changed[name] = sorted({*lacking} - {*kept}), kept
    return found


def copy(host: Host, source: Source, session: Session) -> str:
    """Bring the copy on a host up to date; return a description of what was done.

    Raises:
        HostError: it cannot be written, or has files of its own that differ.
        SpecError: the source changed meanwhile.
    """
    listing, files, size = _listing(host, source), 0, 0
    if listing["same"] or not any(_candidates(source, listing)):
        return "up to date"
    with session.turn(host, PurePosixPath(listing["root"])):
        for left in range(ATTEMPTS, -1, -1):
            found = compare(host, source)
            found.refuse_foreign(host.name)
            if not found.files and not found.equal:
                break
            if not left:
                raise HostError(f"{host.name}: {found.root} still differs after it was copied", "try again")
            try:
                size += _send(host, source, found, session)
                files += found.files
            except HostError as error:
                if isinstance(error, Unreachable) or (left == 1 and found.files):
                    raise
                if not found.files:  # a read-only folder with the right content cannot record that
                    return "up to date"
        if left < ATTEMPTS:
            ask(host, ["copies", "tidy", found.root], f"copy {source.label}", COPY_TIMEOUT)
    return f"{files} {'file' if files == 1 else 'files'} updated, {size / 1e6:.1f} MB sent" if files else "up to date"


def _listing(host: Host, source: Source) -> CopyListing:
    words = ["copies", "list", source.root, source.only, source.digest]
    listing: CopyListing = ask(host, words, f"list {source.label}", COPY_TIMEOUT)
    return listing


def _candidates(source: Source, listing: CopyListing) -> tuple[list[str], list[str]]:
    """Return the files of which the host has no or another version, and those that it should remove."""
    other = [name for name, version in source.versions.items() if listing["files"].get(name) != version]
    return other, [name for name in listing["ours"] if name not in source.versions]


def _changes(source: Source, found: Difference) -> Iterator[tuple[dict[str, Any], bytes]]:
    """Yield the changes that `copies.apply` takes, each with its bytes."""
    yield from (({"name": name, "remove": True}, b"") for name in found.removed)
    yield from (({"name": name, "version": source.versions[name], "equal": True}, b"") for name in found.equal)
    for name, (blocks, kept) in found.changed.items():
        about = {"name": name, "version": source.versions[name]}
        for index in blocks[:-1]:
            data = source.block(name, index)
            yield {**about, "blocks": [[index, len(data)]]}, data
        hashes, mode = source.hashes(name), os.stat(source.paths[name]).st_mode & 0o777
        data = source.block(name, blocks[-1] if blocks else 0)  # also shows that the hashes are of this version
        last = [[index, len(data)] for index in blocks[-1:]]
        yield {**about, "blocks": last, "kept": kept, "hashes": hashes, "mode": mode}, data if last else b""


def _send(host: Host, source: Source, found: Difference, session: Session) -> int:
    """Send the changes in packs; return the number of bytes of files that were sent."""
    total = sum(
        min(BLOCK, source.versions[name][0] - index * BLOCK)
        for name, (blocks, _) in found.changed.items()
        for index in blocks
    )
    changes: list[dict[str, Any]] = []
    content, sent = bytearray(), 0

    def flush() -> None:
        nonlocal sent
        session.report(f"{source.label}: {sent / 1e6:.0f} of {total / 1e6:.0f} MB sent", host.name)
        path = PurePosixPath(found.root, PARTIAL, f"pack-{secrets.token_hex(8)}")
        host.put(json.dumps(changes).encode() + b"\n" + content, path, 0o600)
        ask(host, ["copies", "apply", found.root, str(path)], f"copy {source.label}", COPY_TIMEOUT)
        sent += len(content)
        changes.clear()
        content.clear()

    for change, data in _changes(source, found):
        if len(content) + len(data) > PACK_BYTES or len(changes) >= PACK_FILES:
            flush()
        changes.append(change)
        content += data
    flush()
    return sent


def sources_of(spec: Spec, hosts: Set[str]) -> list[Source]:
    """List the files of each path of `data`, unless this machine is the only host.

    Raises:
        InvalidSpec: a path is missing, cannot be read, or has no files.
    """
    problems, sources = list(missing_data(spec)), []
    for path in () if problems or hosts <= {LOCAL} else spec.data:
        root, only = (path, "") if os.path.isdir(expanded(path)) else os.path.split(path)
        folder = expanded(root)
        try:
            found = versions(folder, only)
            message = "" if found else "has no files"
        except OSError as error:
            message = f"cannot be read: {error}"
        if message == "has no files" and has_work_folder(spec):  # It downloads them on each host.
            continue
        if message:  # an empty folder, such as a disk that is not mounted, would empty the copies
            problems.append(Problem(spec.location("data"), "data", f"names {path}, which {message}", "correct that"))
        else:
            sources.append(Source(path, root, only, {name: os.path.join(folder, name) for name in found}, found))
    if problems:
        raise InvalidSpec(problems)
    return sources


def follow_copies(spec: Spec, config: Mapping[str, Any]) -> None:
    """Point the files that were found beside the spec at their copies, which are below each host's own home."""
    if "dataset" not in config["conf"]:
        return
    dataset, beside = config["conf"]["dataset"], portable(spec.path.parent)
    is_copied = any(f"{path}/".startswith(f"{beside}/") or beside.startswith(f"{path}/") for path in spec.data)
    if is_copied and "_files_" in dataset and dataset.get("root") == str(spec.path.parent):
        dataset["root"] = beside
    for choice, parameter in path_parameters(config["conf"]):
        given = choice[parameter]
        if Path(given).is_absolute() and given not in str(spec.job_conf):
            path = Path(portable(Path(given)))
            if Path(given).is_relative_to(spec.path.parent) and any(map(path.is_relative_to, spec.data)):
                choice[parameter] = str(path)


def data_findings(host: Host, sources: Sequence[Source]) -> Iterator[Finding]:
    """Compare the copies on a host with their sources; changes nothing."""
    for source in sources:
        try:
            found = compare(host, source)
            found.refuse_foreign(host.name)
        except HostError as error:
            yield Finding.of(error, host.name, "data")
            continue
        if found.files:
            detail = f"{found.root}: {found.files} of {len(source.versions)} files to update"
            yield Finding(host.name, "data", "warning", detail, "`submit` and `setup` copy them")
        else:
            yield Finding(host.name, "data", "ok", f"{found.root} is up to date")


def dataset_findings(spec: Spec, config: Mapping[str, Any], pythons: Mapping[str, str]) -> Iterator[Finding]:
    """Check the data set: its path on each host, and hosts whose files differ from those of most hosts.

    A script has no data set, and its program is looked for instead. A data set without `_files_` in its yaml is not
    checked: it is made from the seed, comes with a package, or is the user's own function. Processes always
    compare their samples when they join.

    Args:
        config: the resolved configuration.
        pythons: the interpreter of each host that answered.
    """
    conf, kind = config["conf"], kind_of(config)
    if kind.program:
        yield from in_parallel(partial(_program_finding, spec, kind.program), pythons.items())
    if "dataset" not in conf:
        return
    if has_client_datasets(conf):  # only the server reads `dataset`
        pythons = {name: python for name, python in pythons.items() if name == config["processes"][0]["host"]}
    for parameter, files in conf["dataset"].get("_files_", {}).items():
        order: DatasetOrder = {
            "given": conf["dataset"][parameter],
            "default": DEFAULT_ROOT,
            "files": files,
            "suffixes": conf["dataset"].get("_suffixes_", []),
            "compare": len(pythons) > 1,
            "seconds": COMPARING,
        }
        answers = in_parallel(partial(_ask_dataset, spec, order), pythons.items())
        found = dict(zip(pythons, answers, strict=True))
        held = Counter(one["digest"] for one in found.values() if isinstance(one, dict) and one["digest"])
        usual = held.most_common(1)[0][0] if held else ""
        for name, one in found.items():
            yield _dataset_finding(name, conf, parameter, one, usual)


def _program_finding(spec: Spec, program: str, host: tuple[str, str]) -> Finding:
    """Look for a program on a host, given with its interpreter, after the setup commands."""
    name, python = host
    try:
        words = ["which", program, python]
        path = ask_after_setup(spec, connect(spec.address(name, python=python)), words, SECONDS).json()["path"]
    except HostError, ValueError:  # The job itself reports a setup command that fails.
        return Finding(name, "program", "warning", f"could not look for {program}", "log in by hand and try it")
    if path:
        return Finding(name, "program", "ok", path)
    remedy = "install it, write its full path, or activate its environment in setup_commands"
    return Finding(name, "program", "wrong", f"script.command runs {program}, and there is no such program", remedy)


def _ask_dataset(spec: Spec, order: DatasetOrder, host: tuple[str, str]) -> Dataset | str:
    """Return the answer of a host, given with its interpreter, about the data set; or why there is none."""
    name, python = host
    try:
        done = ask_after_setup(
            spec, connect(spec.address(name, python=python)), ["datasets", json.dumps(order)], SECONDS
        )
        said: Dataset = done.answer("the search for it failed")
    except HostError as error:
        return error.message.removeprefix(f"{name}: ")
    return said


def _dataset_finding(name: str, conf: Mapping[str, Any], parameter: str, found: Dataset | str, usual: str) -> Finding:
    dataset, finding = conf["dataset"], partial(Finding, name, "dataset")
    if isinstance(found, str):
        return finding("wrong", found, "log in by hand and try it")
    if found["relative"]:
        return finding("wrong", f"{parameter} is relative: {found['looked'][0]}", "write it in full")
    if not found["place"]:
        missing = f"there is no {' or '.join(found['looked'])}"
        if dataset.get("download"):
            return finding("warning", f"{missing}: it will be downloaded")
        remedy = f"copy it there, or give `dataset: {{{dataset['_name_']}: {{{parameter}: ...}}}}`"
        if dataset[parameter] is None:
            remedy += ", or `export KUIPER_DATA=...` in setup_commands"
        if command := download_command(dataset):
            remedy = f"run {command} on that host, or {remedy}"
        return finding("wrong", missing, remedy)
    if found["unreadable"]:
        unreadable = f"{found['unreadable']} in {found['place']}"
        return finding("wrong", unreadable, "correct that: this user must be able to read all of it")
    what = found["place"] + (f", {found['bytes'] / 1e6:.1f} MB" if found["bytes"] else "")
    if not found["digest"]:
        if not usual:
            return finding("ok", what)
        late = f"{what}: too large to be compared within {COMPARING:g} s"
        return finding("warning", late, "processes compare their samples when they start")
    what += f", {found['digest']}"
    if found["digest"] == usual or conf["allow_different_data"]:
        return finding("ok", what)
    other = f"{what}: not the same files as on other hosts ({usual}); a job with different samples fails at its start"
    remedy = "copy them from one host to all"
    if dataset.get("download"):  # files that are still missing may be the only difference
        return finding("warning", other, remedy)
    own = "use `client_dataset` in job_conf if each host has its own data on purpose"
    return finding("wrong", other, f"{remedy}, or {own}")
