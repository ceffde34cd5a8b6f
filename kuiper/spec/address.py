"""Address of a host: ssh settings, interpreter and folder there."""

import sys
from dataclasses import dataclass

PACKED = "slurm/pack"
"""The launcher of a study with `launcher.slurm.pack`. No launcher of the user's can have this name."""


@dataclass(frozen=True)
class Address:
    """Address of a host.

    Attributes:
        host: name or address, as the spec has it.
        python: the interpreter there.
        base: kuiper's folder there, absolute; "" before it is known.
        user, port, key: of ssh; None leaves it to ~/.ssh/config, and then to ssh's defaults.
        launcher: batch scheduler that starts processes from there, on nodes that share its files; "": they run there.
    """

    host: str
    python: str = sys.executable
    base: str = ""
    user: str | None = None
    port: int | None = None
    key: str | None = None
    launcher: str = ""
