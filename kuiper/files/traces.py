"""Traces of devices and of their availability, in the forms of Oort and FedScale.

A trace is a table, a JSON document or a pickle, which is read without running anything in it. Nothing here imports
numpy: the submitter reads traces too, so that a malformed one is found before anything starts.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from itertools import chain, groupby
from pathlib import Path
from typing import Any, NamedTuple

from kuiper.files.cells import label, warn_of_similar
from kuiper.files.client_maps import ClientIds
from kuiper.files.messages import FileError, for_key, quote, warn
from kuiper.files.pickles import is_pickle, read_pickle
from kuiper.files.records import read_json
from kuiper.files.table import Columns, Table, read_table
from kuiper.files.text import open_text, suffix

_SCANNED = 4 << 20
"""Bytes of a pickle up to which it is checked that it asks for no more memory than it needs; that takes 0.5 s a MB."""
_FORMATS = "docs/files.md shows the formats of traces"
_ALIASES = {
    "client": ("client_id", "device", "device_id", "id"),
    "computation": ("ms_per_sample", "compute", "computation (ms)"),
    "communication": ("kbit_per_s", "communication (kbit/s)", "bandwidth (kbit/s)"),
    **{name: (f"{name} (s)",) for name in ("active", "inactive", "finish_time")},
}
_SPEEDS = ("computation", "communication")
_INTERVALS = ("client", "active", "inactive", "finish_time")


class Capacity(NamedTuple):
    """Speed and bandwidth of one device: milliseconds for a sample, kbit/s."""

    computation: float
    communication: float


class Timeline(NamedTuple):
    """Availability of one device in seconds, repeated after `finish_time`: from active[i] to inactive[i]."""

    finish_time: float
    active: list[float]
    inactive: list[float]


def capacities(path: Path, clients: ClientIds | None = None) -> dict[Any, Capacity]:
    """Return the devices of a trace in their order, or in that of the `clients` that it names.

    An entry is [ms, kbit/s] (Oort) or {computation: ms, communication: kbit/s} (FedScale), by the id of a device. A
    table has the columns `computation` and `communication`, and a line for each device.

    Raises:
        SpecError: the file is missing or malformed, with the entry.
    """
    with for_key("devices.path"):
        if _is_table(path):
            return _capacity_rows(path, clients)
        return _parsed(path, _capacity, _entries(path, clients))


def capacities_by_client(path: Path) -> dict[str, Capacity]:
    """Return the device of each client from a table with the columns client_id, ms_per_sample and kbit_per_s."""
    names = ("client_id", "ms_per_sample", "kbit_per_s")
    aliases = {name: (other, *_ALIASES[other]) for name, other in zip(names, ("client", *_SPEEDS), strict=True)}
    table = read_table(path, Columns(names, aliases=aliases, layouts=[names]))
    found: dict[str, Capacity] = {}
    for row, (client, device) in enumerate(zip(table.labels("client_id"), _devices(table, names[1:]), strict=True)):
        if found.setdefault(client, device) != device:
            raise table.error(row, "client_id", "which has another device above", "keep one row per client")
    return found


def timelines(path: Path, clients: ClientIds | None = None) -> dict[Any, Timeline]:
    """Return the availability of the devices of a trace in their order, or in that of the `clients` that it names.

    An entry is {active: [], inactive: [], finish_time: seconds}, by the id of a device. A table has the columns
    `client`, `active`, `inactive` and `finish_time`, and a line for each interval. An interval that ends before it
    begins continues into the next period.

    Raises:
        SpecError: the file is missing or malformed, with the entry; or no device in it is ever available.
    """
    with for_key("availability.path"):
        is_table = _is_table(path)
        found = _timeline_rows(path, clients) if is_table else _parsed(path, _timeline, _entries(path, clients))
        _wrap_overnight(found, path, always=is_table)
        if not any(
            begin <= end and begin < one.finish_time
            for one in found.values() for begin, end in zip(one.active, one.inactive, strict=True)
        ):  # fmt: skip
            raise FileError(path, "no device in it is ever available", "give a trace in which some are")
    return found


def _capacity(entry: Any) -> Capacity:
    if isinstance(entry, Mapping):
        entry = _fields(entry, _SPEEDS)
    if isinstance(entry, str):
        raise TypeError
    found = Capacity(*map(_number, entry))
    if min(found) <= 0:
        raise ValueError(f"has {found.computation:g} ms a sample and {found.communication:g} kbit/s; both are above 0")
    return found


def _timeline(entry: Mapping[str, Any]) -> Timeline:
    period, active, inactive = _fields(entry, ("finish_time", "active", "inactive"))
    period = _number(period)
    if isinstance(active, str) or isinstance(inactive, str):
        raise TypeError
    found = Timeline(period, [_number(one) for one in active], [_number(one) for one in inactive])
    if len(found.active) == len(found.inactive) + 1:
        found.inactive.append(period)  # it ends with the trace
    if len(found.active) != len(found.inactive):
        raise ValueError(f"becomes active {len(found.active)} times, and inactive {len(found.inactive)} times")
    if period < 1:
        raise ValueError(f"has finish_time {period:g}; it is at least 1 second")
    if min([*found.active, *found.inactive], default=0.0) < 0:
        raise ValueError("has a time below 0")
    return found


def _number(value: Any) -> float:
    try:
        number = float(value)
    except ValueError, TypeError, OverflowError:
        number = math.nan
    if not math.isfinite(number):
        raise ValueError(f"has {value!r}, and needs numbers")
    return number


def _fields(entry: Mapping[str, Any], names: Sequence[str]) -> list[Any]:
    """Return fields of an entry, whose keys may be spelled as the columns of a table may."""
    try:
        return [entry[name] for name in names]
    except KeyError:
        found, values = Columns(names, aliases=_ALIASES).matches(list(map(str, entry))), list(entry.values())
        return [values[found[name][0]] for name in names]


def _wrap_overnight(found: Mapping[Any, Timeline], path: Path, always: bool) -> None:
    """Split each interval that ends before it begins, such as 22:00 to 06:00, at the end of the period.

    Args:
        always: False to leave an interval empty if it would overlap others, as when two lists are out of step.
    """
    affected: dict[bool, list[Any]] = {}
    for key, (period, active, inactive) in found.items():
        for at in [at for at, begin in enumerate(active) if begin > inactive[at]]:
            begin, end = active[at], inactive[at]
            wraps = begin <= period and (always or all(end <= time <= begin for time in chain(active, inactive)))
            affected.setdefault(wraps, []).append(key)
            if wraps:
                inactive[at] = period
                active.append(0.0)
                inactive.append(end)
    for wraps, keys in affected.items():
        effect = "continue into the next period" if wraps else "are ignored"
        warn(path, f"intervals that end before they begin {effect} ({len(keys)}, the first of client {quote(keys[0])})")


def _devices(table: Table, names: Sequence[str]) -> list[Capacity]:
    columns = [table.numbers(name) for name in names]
    for name, values in zip(names, columns, strict=True):
        if min(values) <= 0:
            raise table.error(values.index(min(values)), name, "but must be above 0")
    return list(map(Capacity, *columns))


def _capacity_rows(path: Path, ids: ClientIds | None) -> dict[Any, Capacity]:
    table = read_table(path, Columns(_SPEEDS, ["client"], _ALIASES, layouts=[_SPEEDS]))
    devices = _devices(table, _SPEEDS)
    if "client" in table:
        by_client = dict(zip(map(label, map(str, table.columns["client"])), devices, strict=True))
        if len(by_client) == len(devices):
            devices = list((_of_nodes(by_client, ids) or _in_client_order(by_client, path)).values())
    return dict(enumerate(devices))


def _timeline_rows(path: Path, ids: ClientIds | None) -> dict[Any, Timeline]:
    """Make an entry of the rows of each client, wherever they are in the table."""
    table = read_table(path, Columns(_INTERVALS, aliases=_ALIASES, layouts=[_INTERVALS]))
    clients, periods = table.labels("client"), table.numbers("finish_time", missing=math.inf)
    entries: dict[str, Timeline] = {}
    rows = zip(clients, periods, table.numbers("active"), table.numbers("inactive"), strict=True)
    for row, (client, period, begin, end) in enumerate(rows):
        if (entry := entries.get(client)) is None:
            if not 1 <= period < math.inf:
                raise table.error(row, "finish_time", "but must be at least 1 second")
            entry = entries[client] = Timeline(period, [], [])
        if period != entry.finish_time and period < math.inf:
            raise table.error(row, "finish_time", f"but is {entry.finish_time:g} in the first row of this client")
        if begin < 0 or end < 0:
            raise table.error(row, "active" if begin < 0 else "inactive", "but must be at least 0")
        entry.active.append(begin)
        entry.inactive.append(end)
    warn_of_similar(entries, path, "client")
    if matched := _of_nodes(entries, ids):
        return matched
    if sum(1 for _ in groupby(clients)) > len(entries):  # sorted by something else, so their order means nothing
        return {key: entries[key] for key in sorted(entries, key=int if _are_integers(entries) else str)}
    return _in_client_order(entries, path)


def _of_nodes(entries: Mapping[Any, Any], ids: ClientIds | None) -> dict[str, Any]:
    """Return the entry of each node's client by its id, or {} if the trace does not name them all.

    A trace that only numbers a larger pool of devices, as those of Oort and FedScale do, names no clients.
    """
    if ids is None:
        return {}
    named = {label(str(key)): entry for key, entry in entries.items()}
    is_pool = not named.keys() <= ids.in_map and _are_integers(named) and max(map(int, named)) <= len(named)
    return {} if is_pool or not named.keys() >= set(ids.of_nodes) else {each: named[each] for each in ids.of_nodes}


def _in_client_order(entries: dict[str, Any], path: Path) -> dict[str, Any]:
    """Sort rows by id if the ids number the clients from 0 or 1, or were sorted as text. Others keep their order."""
    if not _are_integers(entries):
        return entries
    ids = sorted(entries, key=int)
    if list(entries) == ids:
        return entries
    if list(entries) != sorted(entries):
        if int(ids[-1]) > len(ids):
            effect = "the entries stay in file order, unless a client map has the same ids"
            warn(path, f"its ids are not sorted and do not count from 0 or 1; {effect}")
            return entries
        warn(path, "its entries are not sorted by id; they are assigned to clients by id, not in file order")
    return {key: entries[key] for key in ids}


def _are_integers(keys: Mapping[Any, Any]) -> bool:
    """Return True if all keys are strings of digits with different values."""
    digits = all(isinstance(key, str) and key.strip().isdecimal() and len(key.strip()) <= 18 for key in keys)
    return digits and len(set(map(int, keys))) == len(keys)


def _is_table(path: Path) -> bool:
    """Return True for a row per device or interval. In JSON, that is an object of columns or flat rows with an id."""
    if is_pickle(path):
        return False
    if suffix(path) != ".json":
        return True
    with open_text(path) as stream:
        start = stream.read(4096)
    first_key = re.match(r'\s*\{\s*"([^"]*)"', start)
    if first_key and first_key[1].lower() in (*_SPEEDS, *_INTERVALS, "client_id", "id"):
        return True
    first = re.match(r"\s*\[\s*\{[^][{}]*\}", start)
    return bool(first and Columns(["client"], aliases=_ALIASES).matches(re.findall(r'"([^"]*)"\s*:', first[0])))


def _entries(path: Path, ids: ClientIds | None) -> dict[Any, Any]:
    """Return the entries of a pickle or a JSON document. Keys that JSON has made text become numbers again."""
    entries = read_pickle(path, "trace", _SCANNED) if is_pickle(path) else read_json(path)
    if isinstance(entries, list):
        entries, ids = dict(enumerate(entries)), None
    if not isinstance(entries, dict) or not entries:
        raise FileError(path, "is no trace: it holds no entries by device", _FORMATS)
    if matched := _of_nodes(entries, ids):
        return matched
    if _are_integers(entries):
        return {int(key): entry for key, entry in _in_client_order(entries, path).items()}
    return entries


def _parsed(path: Path, parse: Callable[[Any], Any], entries: Mapping[Any, Any]) -> dict[Any, Any]:
    parsed = {}
    for key, entry in entries.items():
        try:
            parsed[key] = parse(entry)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise FileError(path, f"entry {key!r} {_reason(error)}", _FORMATS) from error
    return parsed


def _reason(error: Exception) -> str:
    if isinstance(error, KeyError):
        return f"has no {error.args[0]!r}"
    return str(error) if isinstance(error, ValueError) else "has another form"
