"""CPUs are compared by the facts that decide their rounding."""

from typing import Any

import pytest

from kuiper.identity.environment import cpu_kind, drift

EPYC = {"model name": "AMD EPYC", "vendor_id": "AuthenticAMD", "cpu family": "25", "model": "1", "flags": "sse2 smep fma avx2"}


def machine(changes: dict[str, str]) -> dict[str, Any]:
    cpuinfo = EPYC | changes
    return {"cpu": cpuinfo["model name"], "cpu_kind": cpu_kind(cpuinfo)}


@pytest.mark.parametrize(("changes", "expected"), [
    ({"flags": "avx2 fma sse2 ibrs"}, []),
    ({"model name": "AMD EPYC 7763"}, []),
    ({"flags": "sse2 fma avx2 avx512f"}, ["AMD EPYC with fewer instruction sets -> avx512f"]),
    ({"model": "17"}, ["AMD EPYC with model 1 -> model 17"]),
    ({"cpu family": "26"}, ["AMD EPYC with family 25 -> family 26"]),
    ({"model name": "Xeon", "vendor_id": "GenuineIntel"}, ["AMD EPYC -> Xeon"]),
])
def test_only_another_kind_of_cpu_is_a_difference(changes: dict[str, str], expected: list[str]) -> None:
    assert drift(machine({}), machine(changes)) == expected


def test_names_are_compared_for_speed_and_where_a_kind_is_unknown() -> None:
    named, expected = machine({"model name": "AMD EPYC 7763"}), ["AMD EPYC -> AMD EPYC 7763"]
    assert drift(machine({}), named, speed=True) == drift({"cpu": "AMD EPYC"}, named) == expected
    assert drift({"cpu": "AMD EPYC"}, machine({})) == []


def test_the_kind_is_read_on_arm_and_is_unknown_without_flags() -> None:
    arm = {"CPU implementer": "0x41", "CPU architecture": "8", "CPU part": "0xd40", "Features": "fp sve aes asimd"}
    assert cpu_kind(arm) == {"vendor": "0x41", "family": "8", "model": "0xd40", "instructions": "asimd sve"}
    assert cpu_kind({}) is None
