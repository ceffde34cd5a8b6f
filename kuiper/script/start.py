"""The entry of a script job's process: `python start.py <run_dir> <rank> [ended]`.

It is run by its path, so that the script inherits the user's own PYTHONPATH. Any Python 3 can parse this file: if the
job's interpreter is too old for kuiper, a newer one takes over, and the script still gets the old one.

The parent that the processes of a study are forked from runs this file too, under the name "<run_path>".
"""

import os
import sys

JOB_PYTHON, AGENT_PYTHON = "KUIPER_JOB_PYTHON", "KUIPER_AGENT_PYTHON"
OLDEST = (3, 14)


def _continue_in_newer_python() -> None:
    import shutil
    import subprocess

    names = [os.environ.get(AGENT_PYTHON, "python3"), *["python3.%d" % minor for minor in range(20, 13, -1)]]
    test = "import sys; sys.exit(sys.version_info < %r)" % (OLDEST,)
    for python in filter(None, map(shutil.which, [*names, "/usr/bin/python3"])):
        if subprocess.call([python, "-I", "-c", test], stderr=subprocess.DEVNULL) == 0:
            os.environ[JOB_PYTHON] = sys.executable
            os.execv(python, [python, "-E", *sys.argv])
    sys.exit("kuiper needs a Python 3.14 or newer on this host, beside the script's own: put one on PATH")


if __name__ in ("__main__", "<run_path>"):
    if sys.version_info < OLDEST:
        _continue_in_newer_python()
    here = os.path.dirname(os.path.realpath(__file__))
    sys.path[:] = [os.path.dirname(os.path.dirname(here)), *[path for path in sys.path if path != here]]
    sys.dont_write_bytecode = False  # or every job would compile the snapshot again
    from kuiper.identity.environment import machine
    from kuiper.script.process import main

    machine()

if __name__ == "__main__":
    code = main(sys.argv[1:], os.environ.pop(JOB_PYTHON, sys.executable))
    os._exit(code)  # Python's own shutdown would copy all the memory that a fork shares.
