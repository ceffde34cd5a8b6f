"""Keep the folders that a spec is copied into as private as its files."""

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from kuiper.cluster.files import make_folder
from kuiper.errors import KuiperError

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def files_of_spec(spec: Spec) -> list[Path]:
    """Return the files whose settings a spec's runs record."""
    settings = str(spec.document.data)
    choices = (path for path in spec.path.parent.glob("groups/*/*.yaml") if path.stem in settings)
    return [spec.path, *map(Path, spec.document.digests), *choices]


def restrict(folder: Path, originals: Iterable[Path]) -> None:
    """Close a folder to those who cannot read some files. It is created if there are any.

    Raises:
        KuiperError: it belongs to another user.
    """
    from kuiper.kinds.private_files import closed_bits  # `status` and `stop` do without this import.

    if (closed := closed_bits(originals, folder.parent)) and (mode := make_folder(folder).stat().st_mode) & closed:
        try:
            folder.chmod(mode & ~closed)
        except OSError as error:
            message = f"cannot make {folder} as private as the spec: {error.strerror}"
            raise KuiperError(message, "choose another job_name or log_path") from error
