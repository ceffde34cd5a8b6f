"""The reason why PyTorch has no wheel for a machine, by PyTorch's announcements of its support matrix."""

import pytest

from kuiper.cluster.prepare.torch_builds import cuda_builds, why_no_wheel


@pytest.mark.parametrize(("torch", "driver", "capability", "python", "libc", "expected"), [
    ("2.16.0", "550.54", 8.0, "3.14", "glibc 2.35", "'torch<2.15'"),
    ("2.15.0", "580.65", 7.0, "3.14", "glibc 2.35", "'torch<2.15'"),
    ("2.13.0", "470.82", 7.0, "3.14", "glibc 2.35", "'torch<2.8'"),
    ("2.13.0", "580.65", 8.0, "3.14", "glibc 2.17", "the system has glibc 2.17"),
    ("2.13.0", "580.65", 8.0, "3.14", "", "another C library"),
    ("2.14.1", "580.65", 8.0, "3.15.1", None, "use Python 3.14"),
    ("2.14.1", "550.54", 7.0, "3.14.1", "glibc 2.28", None),
    ("2.16.0", "580.65", 8.0, "3.15", "glibc 2.35", None),
])
def test_the_cause_and_the_remedy_are_named(torch, driver, capability, python, libc, expected):
    found = why_no_wheel(torch, cuda_builds(driver, [capability]), python, libc)
    assert found is None if expected is None else expected in " ".join(found)
