"""Find the launcher of an address.

A custom launcher is a class in a file beside a spec. A job's record holds only its name, and this user's state folder
maps the name to the file. A record that others can write therefore never names code to run.
"""

import importlib.util
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from kuiper.cluster.files import locked, read_json, write_json
from kuiper.cluster.launchers.base import Request
from kuiper.cluster.launchers.batch import Batch
from kuiper.cluster.launchers.direct import Direct
from kuiper.cluster.launchers.pack import Packed
from kuiper.cluster.launchers.slurm import Slurm
from kuiper.cluster.paths import state_folder
from kuiper.errors import HostError, SpecError
from kuiper.spec.address import PACKED, Address

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

LAUNCHERS: dict[str, Direct] = {"": Direct(), "slurm": Slurm(), PACKED: Packed()}


def launcher_of(address: Address) -> Direct:
    """Return the launcher of an address. Raises HostError if the file of a custom one is unknown, gone or wrong."""
    name = address.launcher
    if name not in LAUNCHERS:
        try:
            LAUNCHERS[name] = _load(_known()[name])
        except KeyError:
            why = f"{address.host}: no job has been submitted from here with the launcher {name!r}"
            raise HostError(why, "ask where it was submitted") from None
        except SpecError as error:
            raise HostError(f"{address.host}: {error.message}", error.remedy) from error
    return LAUNCHERS[name]


def request_of(block: Mapping[str, Mapping[str, Any]]) -> Request:
    """Return the resources that the `launcher` block of a spec or of a stored configuration requests."""
    for name, options in block.items():
        launcher = LAUNCHERS.get(name)
        return (launcher if isinstance(launcher, Batch) else Batch())._request(options)
    return Request()


def use(spec: Spec) -> None:
    """Load the custom launcher of a spec, if it has one. Raises SpecError if it cannot be loaded."""
    for name in spec.launcher if spec.launcher_class else ():
        LAUNCHERS[name] = _load(spec.launcher_class)


def remember(spec: Spec) -> None:
    """Load the custom launcher of a spec, and record its file for later commands, which have no spec."""
    use(spec)
    for name in spec.launcher if spec.launcher_class else ():
        path = state_folder() / "launchers.json"
        with locked(path.with_suffix(".lock")):
            write_json(path, {**_known(), name: spec.launcher_class})


def _known() -> dict[str, Any]:
    return read_json(state_folder() / "launchers.json") or {}


def _load(target: str) -> Batch:
    file, _, name = target.rpartition(":")
    found = importlib.util.spec_from_file_location(f"kuiper_launcher_{name}", file)
    assert found is not None and found.loader is not None
    module = sys.modules[found.name] = importlib.util.module_from_spec(found)
    try:
        found.loader.exec_module(module)
    except Exception as error:  # of the user's code
        raise SpecError(f"the launcher {file} cannot be loaded: {error}", "correct that file") from error
    kind = getattr(module, name, None)
    if not (isinstance(kind, type) and issubclass(kind, Batch)):
        raise SpecError(f"{file} has no class {name!r} of kind Batch", "write `class NAME(Batch)`, as in _target_")
    return kind()
