"""The memory that a host gives to its processes."""

import pytest

from kuiper.agent import survey


@pytest.mark.parametrize(
    "cgroup, files, kilobytes",
    [
        ("0::/a/b", {"a/b/memory.max": "max"}, 1100),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "512000"}, 600),
        ("0::/a/b", {"a/b/memory.max": "512000", "a/b/memory.swap.max": "0"}, 500),
        ("4:memory:/a", {"memory/a/memory.limit_in_bytes": "9223372036854771712"}, 1100),
        ("4:memory:/docker/x", {"memory/memory.limit_in_bytes": "204800", "memory/memory.memsw.limit_in_bytes": "256000"}, 250),
        ("garbage", {}, 1100),
    ],
)
def test_the_memory_of_a_host_is_within_its_cgroups(tmp_path, cgroup, files, kilobytes):
    written = {"proc/meminfo": "MemTotal: 1000 kB\nSwapTotal: 100 kB", "proc/self/cgroup": cgroup}
    for name, text in (written | {f"cgroup/{name}": text for name, text in files.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert survey.memory_limit(str(tmp_path / "proc"), str(tmp_path / "cgroup")) == 1024 * kilobytes
