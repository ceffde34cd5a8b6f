"""SSH hosts whose only Python is 3.10 or 3.12, and on which uv cannot download another."""

# ruff: noqa: F811 - the fixtures are imported

import io
import json
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from pathlib import Path
from urllib.parse import unquote

import pytest

from tests.cluster import namespaces
from tests.cluster.bare_site import SMALL, bare, index, site  # noqa: F401 - fixtures
from tests.cluster.lab import SSHD
from tests.cluster.wheelhouse import UV, publish, publish_libraries
from tests.support.jobs import follow, manager

pytestmark = pytest.mark.skipif(not (UV and SSHD and shutil.which("micromamba")), reason="needs uv, sshd and micromamba")
VERSION = sysconfig.get_python_version()
SCRIPT = {"script": {"command": "python train.py", "scores": ["accuracy {top_1}"]}}
PLACES = {
    "path": "later",
    "local": ".local",
    "uv": f".local/share/uv/python/cpython-{VERSION}.0-linux-x86_64-gnu",
    "pyenv": f".pyenv/versions/{VERSION}.0",
    "conda": "mini forge/envs/new",
}


@pytest.fixture(scope="module")
def pythons(tmp_path_factory):
    """A function that installs a release of Python, once, and returns its folder of programs."""
    folder = tmp_path_factory.mktemp("pythons")

    def install(minor):
        prefix = folder / str(minor)
        if not prefix.exists():
            command = ["micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge", "-p", prefix, f"python=3.{minor}"]
            subprocess.run(command, env=environment, check=True)
        return prefix / "bin"

    environment = os.environ | {"MAMBA_REGISTER_ENVS": "false"}
    return install


@pytest.fixture(scope="module")
def new_python(bare):
    """Hide this machine's interpreters from the first host. Return the one path at which it can still run ours."""
    if problem := namespaces.lacking():
        pytest.skip(problem)
    host, elsewhere = bare.hosts[0], bare.folder / "new"
    elsewhere.mkdir()
    found = [path for folder in ("/usr/local/bin", "/usr/bin") for name in ("python*", "uv") for path in Path(folder).glob(name)]
    hidden = {path.resolve() for path in (*found, Path(sys.executable)) if path.exists()}
    mounts = [["--bind", sys.base_prefix, str(elsewhere)], *(["--bind", os.devnull, str(path)] for path in hidden)]
    script = " && ".join([*(shlex.join(["mount", *words]) for words in mounts), 'exec "$@"'])
    host.stop()
    host.inside = lambda words: ["unshare", "--mount", "sh", "-c", script, "sh", *words]
    host.start()
    return elsewhere / f"bin/python{VERSION}"


@pytest.fixture
def old_host(site, new_python, pythons, tmp_path, monkeypatch):
    """A function that gives the first host one release of Python, and returns its home."""
    (tmp_path / "train.py").write_text("import sys\nprint('accuracy', sys.version_info.minor)\n")
    monkeypatch.setenv("UV_PYTHON_DOWNLOADS", "automatic")
    monkeypatch.setenv("UV_PYTHON_INSTALL_MIRROR", f"{site.index.url}/for-submitter")

    def make(minor):
        host, home = site.hosts[0], Path(site.hosts[0].home)
        for name in ("python", "python3"):  # A site's own Python is no conda environment.
            (home / "bin" / name).symlink_to(pythons(minor) / "python3")
        site.export(host, PATH=f"{home}/bin:{home}/later/bin:/usr/bin:/bin")
        site.export(host, UV_PYTHON_DOWNLOADS="automatic", UV_PYTHON_INSTALL_MIRROR=f"{site.index.url}/empty")
        (home / ".bashrc").write_text("source ~/site.sh\n")
        return home

    return make


def spec(site, conf, mode=None, **more):
    """A spec for the first host, with `environment: auto` if `mode` is a mapping."""
    more |= {"worker_ips": []} if conf is SCRIPT else {}
    return site.spec(1, options=mode, job_conf=conf, setup_commands=[], ignore=["index", "cache", "state"], **more)


def minor_of_script(path):
    job = follow(Path(path))
    [line] = (line for line in Path(job["run_dir"], "ps/log").read_text().splitlines() if line.startswith("accuracy"))
    return int(line.split()[1])


def python_finding(path):
    [found] = (one for one in json.loads(manager("doctor", path, "--json").stdout) if one["subject"] == "python")
    return found


def put_python(home, place, python):
    prefix = home / PLACES[place]
    (prefix / "bin").mkdir(parents=True, exist_ok=True)
    (prefix / f"bin/python{VERSION}").symlink_to(python)
    if place == "conda":
        (home / ".conda").mkdir()
        (home / ".conda/environments.txt").write_text(f"/removed\n{prefix}\n")
    return prefix / f"bin/python{VERSION}"


@pytest.mark.parametrize(("minor", "conf"), [(12, SCRIPT), (10, SMALL)], ids=["script", "training"])
def test_every_command_refuses_the_host_before_anything_starts(minor, conf, site, old_host, tmp_path):
    home, path = old_host(minor), spec(site, conf)
    assert python_finding(path)["verdict"] == "wrong"
    for words in (["plan", path, "--ask"], ["submit", path]):
        refused = manager(*words)
        assert refused.returncode == 4 and f"is 3.{minor}." in refused.stderr, refused.stderr
        assert "3.14" in refused.stderr and "`environment: auto`" in refused.stderr
    assert not (tmp_path / "logs/job").exists() and not (home / "kuiper").exists()


@pytest.mark.parametrize("place", PLACES)
def test_a_newer_python_is_found_where_its_installer_has_put_it(place, site, old_host, new_python):
    python = put_python(old_host(12), place, new_python)
    found = python_finding(spec(site, SCRIPT))
    assert found["verdict"] == "ok" and str(python) in found["detail"]
    assert minor_of_script(spec(site, SCRIPT)) == 12
    found = python_finding(spec(site, SMALL))
    assert found["verdict"] == "ok" and found["detail"].startswith(f"{python} is {VERSION}.")


@pytest.mark.in_ci
def test_training_gets_this_machines_python_and_a_script_keeps_its_own(site, old_host, tmp_path):
    """Neither machine can download a Python, and the host has no uv. Its login has a library for its own Python."""
    home = old_host(10)
    publish_libraries(site.index.folder, working=True)
    publish(site.index.folder / "simple", "uv", "1", {"uv-1.data/scripts/uv": Path(UV).read_bytes()})
    publish(site.index.folder / "simple", "tool", "1", {"tool.py": ""})
    (home / "modules").mkdir()
    (home / "modules/tool.py").write_text("raise ImportError('built for another Python')\n")
    (home / "modules/site_only.py").touch()
    site.export(site.hosts[0], PYTHONPATH=str(home / "modules"))
    (tmp_path / "mine.py").write_text("def rate(step, steps):\n    import site_only, tool\n    return 1.0\n")
    path = spec(site, SMALL | {"schedule": {"_target_": "mine.rate"}}, {}, allow=["mine"], requirements=["tool"])
    assert python_finding(path)["verdict"] == "warning"
    job = follow(Path(path))
    ran = json.loads(Path(home, "kuiper/runs/job", job["run_id"], "environment.json").read_text())
    assert Path(ran["executable"]).resolve().is_relative_to(home / "kuiper/pythons")

    assert minor_of_script(spec(site, SCRIPT)) == minor_of_script(spec(site, SCRIPT, {})) == 10
    assert minor_of_script(spec(site, SCRIPT, {}, requirements=["tool"])) == sys.version_info.minor


def offer_download(site, program):
    """Let the submitter download the build that uv lists for the host."""
    listed = subprocess.check_output([UV, "python", "list", "--offline", "--only-downloads", "--output-format=json", VERSION])
    path = site.index.folder.joinpath("for-submitter", *unquote(json.loads(listed)[0]["url"]).split("/")[-2:])
    path.parent.mkdir(parents=True)
    with tarfile.open(path, "w:gz") as tar:
        entry = tarfile.TarInfo(f"python/bin/python{VERSION}")
        entry.size, entry.mode = len(program), 0o755
        tar.addfile(entry, io.BytesIO(program.encode()))


def test_a_script_gets_only_a_python_which_this_machine_downloads(site, old_host, new_python):
    home = old_host(12)
    site.give_uv(site.hosts[0])
    offer_download(site, program := f'#!/bin/sh\nexec "{new_python}" "$@"\n')
    assert minor_of_script(spec(site, SCRIPT, {})) == 12
    assert [path.read_text() for path in home.glob("kuiper/pythons/*/bin/*")] == [program]
    assert not list(home.glob("kuiper/code/*env-*")) and not any("simple" in path for path, _ in site.index.requests)


@pytest.mark.parametrize("options", [{}, {"download": "host"}], ids=["does not run", "may not be sent"])
def test_a_python_that_cannot_be_brought_refuses_the_job(options, site, old_host, tmp_path):
    home = old_host(12)
    site.give_uv(site.hosts[0])
    offer_download(site, "#!/bin/sh\necho 'GLIBC_2.99 not found'; exit 1\n")
    refused = manager("submit", spec(site, SCRIPT, options))
    assert refused.returncode == 4 and f"install Python {VERSION}" in refused.stderr, refused.stderr
    assert ("GLIBC_2.99" in refused.stderr) == (not options)
    assert not (tmp_path / "logs/job").exists() and not list(home.glob("kuiper/pythons/*"))
