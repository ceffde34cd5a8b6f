"""Find an interpreter on this host."""

from __future__ import annotations

from collections.abc import Sequence

MIN_PYTHON = (3, 14)
"""The oldest Python that runs a job's processes. The agent and the user's script may have an older one."""
BROUGHT = "pythons"
"""The folder of the interpreters that a submitter has sent, in kuiper's folder."""
FIND = r"""
program="import sys; assert sys.version_info >= (3, $1); print(sys.executable)" brought=$2; shift 2
check() { command -v -- "$1" > /dev/null && "$1" -I -c "$program" < /dev/null 2> /dev/null && exit; }
uv=${UV_PYTHON_INSTALL_DIR:-${XDG_DATA_HOME:-$HOME/.local/share}/uv/python} conda=$HOME/.conda/environments.txt
for name; do
  check "$name"
  for prefix in "$HOME/.local" "$brought"/* "$uv"/* "${PYENV_ROOT:-$HOME/.pyenv}"/versions/* "$HOME"/.conda/envs/*; do
    check "$prefix/bin/$name"
  done
  [ -r "$conda" ] && while read -r prefix; do check "$prefix/bin/$name"; done < "$conda"
done
exit 1
"""
"""Takes the oldest minor version, the folder `BROUGHT` and names, and prints the first such interpreter that works.

It is a shell script, because a host's python3 may be too old for the agent.
"""


def find_python(names: Sequence[str], base: str) -> str:
    """Return the first of some interpreters that is new enough for kuiper, on PATH or where installers put it; or "".

    Args:
        base: kuiper's folder.
    """
    import subprocess  # slow to import, and most surveys do not need it

    words = ["sh", "-c", FIND, "sh", str(MIN_PYTHON[1]), base + "/" + BROUGHT, *names]
    return subprocess.run(words, stdout=subprocess.PIPE, errors="surrogateescape").stdout.strip()
