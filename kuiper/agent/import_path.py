"""The import path of a job's processes on this host."""

from __future__ import annotations

import glob
import os
import shlex
from collections.abc import Mapping

from .files import has
from .protocol import RECIPE, Order

_RESTORE = '[[ ${PYTHONPATH-} == %s ]] || export PYTHONPATH=%s"${PYTHONPATH:+:$PYTHONPATH}"'


def leading_paths(python: str, code: str) -> list[str]:
    """Return the folders that precede the user's PYTHONPATH: the job's code, and the packages that kuiper installed.

    The libraries of a site's own Python must not replace those of an environment that was built for the job.
    """
    prefix = os.path.dirname(os.path.dirname(python))
    packages = glob.glob(glob.escape(prefix) + "/lib/python*/site-packages") if has(prefix, RECIPE) else []
    return [*filter(None, [code]), *packages]


def with_variables(inherited: Mapping[str, str], order: Order) -> dict[str, str]:
    """Add the variables of an order to an environment. Its PYTHONPATH extends the inherited one."""
    own = order.get("env") or {}
    env = {**inherited, **own}
    if "PYTHONPATH" in own:
        code, *paths = own["PYTHONPATH"].split(os.pathsep)
        paths += filter(os.path.isabs, inherited.get("PYTHONPATH", "").split(os.pathsep))
        if paths:
            env["PYTHONPATH"] = os.pathsep.join(dict.fromkeys([*leading_paths(order["argv"][0], code), *paths]))
    return env


def setup_commands(order: Order) -> list[str]:
    """Return the setup commands of an order, and one that puts its code first again if they change PYTHONPATH."""
    commands, paths = order.get("setup_commands") or [], (order.get("env") or {}).get("PYTHONPATH")
    if not (commands and paths):
        return commands
    code = paths.partition(os.pathsep)[0]
    leading = os.pathsep.join(leading_paths(order["argv"][0], code))
    return [*commands, _RESTORE % (shlex.quote(code), shlex.quote(leading))]
