"""The versions and the hardware that a benchmark records with its results."""

import subprocess
from importlib.metadata import version

from kuiper.identity.environment import environment


def measured_with(*libraries: str) -> str:
    """Return a sentence with the versions of kuiper, Python, PyTorch and these libraries, and the processor."""
    here = environment()
    packages = here["packages"]
    versions = [f"kuiper {packages['kuiper']}", f"Python {here['python']}", f"torch {packages['torch']}"]
    versions += [f"{name} {version(name)}" for name in libraries]
    return f"Measured with {', '.join(versions)} on {here['cpu']}, {here['cores']} cores."


def versions_in(python: str, *libraries: str) -> str:
    """Return the versions of another interpreter and of its libraries, without importing them."""
    program = (
        "import platform, sys; from importlib.metadata import version\n"
        "print('Python ' + platform.python_version(), *(f'{name} {version(name)}' for name in sys.argv[1:]), sep=', ')"
    )
    return subprocess.check_output([python, "-c", program, *libraries], text=True).strip()
