"""Digests of the data set that a process holds; processes compare them when they join."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from kuiper.errors import DifferentData

PARTS = {"train": "the training set", "test": "the test set"}
PART_BYTES = 16
SETS_BYTES = PART_BYTES * len(PARTS)
HOLDING_BYTES = SETS_BYTES + PART_BYTES
"""Bytes of a digest per part, then one of the form of the samples: their shape and their classes."""
NOTHING = bytes(HOLDING_BYTES)
"""Held by a process that has loaded no data: it joins only to report that it has failed."""
SHOWN = 12
"""Digits of a digest in a message; data.json has all of them."""
FORM_SHOWN = 300
REMEDY = (
    "copy the files of one host to all; where data is meant to differ, use `client_dataset` in job_conf, "
    "or write `allow_different_data: true` to partition the data of each process"
)
FORM_REMEDY = "all processes train one model: give all samples one shape, and the data of each process the same classes"
FROZEN_REMEDY = "; frozen weights must be equal everywhere: load them from one file, for example with `init_from`"


@dataclass
class Holding:
    """The data of this process, and the condition on the data of others.

    Attributes:
        data: digests of the parts and of the form, one after the other.
        source: the data set and where it was read, for messages.
        form: shape and classes of the samples, for messages.
        same: True if others must hold the same data.
        known: by rank, the digests of others when they first joined the run.
        frozen: digest of the model's frozen tensors, which is part of the form; empty if it has none.
    """

    data: bytes = NOTHING
    source: str = ""
    form: str = ""
    same: bool = True
    known: dict[int, bytes] = field(default_factory=dict)
    frozen: str = ""

    @property
    def remedy(self) -> str:
        """The remedy of an error about different data."""
        return (REMEDY if self.same else FORM_REMEDY) + (FROZEN_REMEDY if self.frozen else "")

    def fits(self, rank: int, data: bytes) -> bool:
        """True if a process may join with this data."""
        if data == NOTHING:
            return True
        if self.same:
            return data == self.data if self.frozen else _sets(data) == _sets(self.data)
        return _form(data) == _form(self.data) and _sets(data) == _sets(self.known.get(rank, data))

    def refusal(self, rank: int, name: str, data: bytes) -> str:
        """Return the reason why `name`, which holds `data`, may not join."""
        if self._only_weights_differ(data):
            return f"{name} has other frozen weights in its model than this process"
        if self.same:
            return f"{name} holds other data: {difference(self.data, data, 'here', 'there')}"
        if _form(data) != _form(self.data):
            return f"{name} holds data of another form than this process, which has {self.form[:FORM_SHOWN]}"
        return f"{name} holds other data than when it first joined: {difference(self.known[rank], data, 'then', 'now')}"

    def refused(self, name: str, data: bytes) -> DifferentData:
        """Return the error of this process when `name`, which holds `data`, has refused it for its data."""
        if self._only_weights_differ(data):
            return DifferentData(f"{name} has other frozen weights in its model than this process", self.remedy)
        compared = (
            difference(self.data, data, "here", f"at {name}")
            if self.same
            else (
                "it is not what this process first joined with"
                if _form(data) == _form(self.data)
                else f"they have another form than there: {self.form[:FORM_SHOWN]}"
            )
        )
        return DifferentData(f"{name} did not let this process in for its data, {self.source}: {compared}", self.remedy)

    def _only_weights_differ(self, data: bytes) -> bool:
        return bool(self.frozen) and _sets(data) == _sets(self.data) and _form(data) != _form(self.data)


def pack(digests: Mapping[str, str], form: str = "") -> bytes:
    """Encode digests by part (hexadecimal), and the form, as bytes of a hello."""
    digest = hashlib.blake2b(form.encode(), digest_size=PART_BYTES).digest()
    return b"".join([*(bytes.fromhex(digests[part]) for part in PARTS), digest])


def unpack(data: bytes) -> dict[str, str]:
    """Decode digests by part (hexadecimal)."""
    return {
        part: data[offset : offset + PART_BYTES].hex()
        for part, offset in zip(PARTS, range(0, SETS_BYTES, PART_BYTES), strict=True)
    }


def difference(first: bytes, second: bytes, at_first: str, at_second: str) -> str:
    """Describe the parts that differ, with the beginnings of both digests."""
    one, other = unpack(first), unpack(second)
    return ", ".join(
        f"{text} is {one[part][:SHOWN]} {at_first} and {other[part][:SHOWN]} {at_second}"
        for part, text in PARTS.items()
        if one[part] != other[part]
    )


def _sets(data: bytes) -> bytes:
    return data[:SETS_BYTES]


def _form(data: bytes) -> bytes:
    return data[SETS_BYTES:]
