"""The versions and the hardware that a benchmark records with its results."""

from importlib.metadata import version

from kuiper.identity.environment import environment


def measured_with(*libraries: str) -> str:
    """Return a sentence with the versions of kuiper, PyTorch and these installed libraries, and the processor."""
    here = environment()
    versions = [f"{name} {here['packages'][name]}" for name in ("kuiper", "torch")]
    versions += [f"{name} {version(name)}" for name in libraries]
    return f"Measured with {', '.join(versions)} on {here['cpu']}, {here['cores']} cores."
