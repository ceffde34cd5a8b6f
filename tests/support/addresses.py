"""A hostile string and an address for the tests of hosts."""

import sys
from dataclasses import replace

from kuiper.spec.address import Address
from tests.cluster.lab import Lab, LabHost

HOSTILE = ["a b", "'", '"', "; touch hacked", "$(touch hacked)", "`touch hacked`", "line\nline", "*", "~", "\\", "-n",
           "ü", "", "!x", "#", "&", "| cat", "> hacked", "%s", "{a,b}"]


def address(lab: Lab, host: LabHost, **other: str) -> Address:
    return replace(Address(host.address, sys.executable, host.home, lab.user, host.port, str(lab.key)), **other)
