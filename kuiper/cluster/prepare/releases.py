"""Recognise kuiper's unedited releases. Between two of them, only the table of corrections makes a job run again."""

from collections.abc import Mapping

from kuiper.identity.code_digest import digest_of

RELEASES = {
    "0.11.0": "659f881caec0e655d18e",
    "0.12.0": "53fca2c29a0c328e1c09",
    "0.13.0": "6a25e074dba0baa76438",
}
"""The `package_digest` of each release."""
VERSION_FILE = "kuiper/__init__.py"
_NOT_IN_DIGEST = VERSION_FILE, "kuiper/cli/", "kuiper/cluster/", "kuiper/analysis/"
"""Files that no result depends on. A change of this list would outdate `RELEASES`."""


def package_digest(files: Mapping[str, str]) -> str:
    """Return the digest of kuiper's part of a snapshot, given the digest of each file by name."""
    names = (name for name in files if name.startswith("kuiper/") and not name.startswith(_NOT_IN_DIGEST))
    return digest_of({name: files[name].encode() for name in names})


def is_release(files: Mapping[str, str]) -> bool:
    """Return True if a snapshot with these files holds an unedited release."""
    return package_digest(files) in RELEASES.values()
