"""Hosts with empty homes, whose installers know only an index on this machine."""

import os
import shlex
import shutil
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.cluster.jobs import SHORT, few
from tests.cluster.lab import Lab
from tests.cluster.sshd import LabHost
from tests.cluster.wheelhouse import UV, Index, only_this, publish_libraries, served

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "kuiper")
SMALL = {**SHORT, "num_workers": 2, "f": 0}


class Site:
    """Three hosts whose installers know only one index. Each reads ~/site.sh as its setup command."""

    def __init__(self, lab: Lab, index: Index, folder: Path) -> None:
        self.lab, self.hosts, self.index, self.folder = lab, lab.hosts, index, folder
        for host in self.hosts:
            for path in Path(host.home).iterdir():
                shutil.rmtree(path) if path.is_dir() else path.unlink()
            Path(host.home, "bin").mkdir()
            Path(host.home, ".cache").mkdir()
            Path(host.home, ".cache/kuiper").symlink_to(CACHE)  # for the kernels that Numba has compiled
            self.export(host, **only_this(index), PATH=f"{host.home}/bin:/usr/bin:/bin")

    def export(self, host: LabHost, **variables: str) -> None:
        with open(Path(host.home, "site.sh"), "a") as file:
            file.writelines(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())

    def give_uv(self, *hosts: LabHost) -> None:
        """Where its installer puts it, which is not on PATH."""
        for host in hosts or self.hosts:
            Path(host.home, ".local/bin").mkdir(parents=True)
            Path(host.home, ".local/bin/uv").symlink_to(UV)

    def spec(self, hosts: int = 2, python: str = "", options: Mapping[str, str] | None = {}, **more: Any) -> str:
        spec = few(self.lab, hosts).spec("job", log_path=str(self.folder / "logs"), job_conf=SMALL)
        spec["worker_ips"] = spec["worker_ips"] or spec["ps_ip"]
        spec["ps_ip"][0].update({"python": python} if python else {})
        spec |= {"setup_commands": ["source ~/site.sh"], **more}
        if options is not None:
            spec["environment"] = {"torch_index": f"{self.index.url}/whl", **options}
        (self.folder / "conf.yml").write_text(yaml.safe_dump(spec))
        return str(self.folder / "conf.yml")


@pytest.fixture(scope="module")
def bare(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    lab = Lab.up(tmp_path_factory.mktemp("bare"), 3)
    yield lab
    lab.down()


@pytest.fixture
def index(tmp_path: Path, trust: object, monkeypatch: pytest.MonkeyPatch) -> Iterator[Index]:
    with served(tmp_path / "index") as index:
        for name, value in only_this(index).items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("TORCH_CPU_INDEX", f"{index.url}/whl/cpu")
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
        yield index


@pytest.fixture
def site(bare: Lab, index: Index, trust: Callable[[Lab], None], tmp_path: Path) -> Site:
    trust(bare)
    publish_libraries(index.folder)
    return Site(bare, index, tmp_path)
