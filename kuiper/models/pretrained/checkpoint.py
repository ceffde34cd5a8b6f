"""The location of a pretrained model, and loading from it with clear errors."""

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any

from kuiper.errors import SpecError
from kuiper.files.user_paths import in_full, is_path
from kuiper.models._torchvision import import_torchvision

INSTALL = "run `pip install -e '.[pretrained]'` in the clone, or `pip install transformers peft timm`, on every host"


def library(name: str) -> ModuleType:
    """Import transformers or peft.

    Raises:
        SpecError: the library is not installed.
    """
    import_torchvision()  # both import it, which fails without this where its compiled operators do not load
    try:
        return importlib.import_module(name)
    except ImportError as error:
        raise SpecError(f"pretrained needs the library {name}: {error}", INSTALL, key="model") from error


@contextmanager
def quiet() -> Iterator[None]:
    """Keep the progress bars and load reports of transformers out of the log."""
    logging = library("transformers").logging
    verbosity, bars = logging.get_verbosity(), logging.is_progress_bar_enabled()
    logging.set_verbosity_error()
    logging.disable_progress_bar()
    try:
        yield
    finally:
        logging.set_verbosity(verbosity)
        if bars:
            logging.enable_progress_bar()


@dataclass(frozen=True)
class Checkpoint:
    """A model on the Hugging Face Hub or in a folder.

    Attributes:
        name: repository on the Hub, or a folder that is absolute or starts with `~`.
        revision: branch, tag or commit of the repository.
        trust_remote_code: allow Python code that comes with the model to run.
    """

    name: str
    revision: str | None = None
    trust_remote_code: bool = False

    @property
    def folder(self) -> Path | None:
        """The model's folder; None for a model on the Hub."""
        return in_full("name", self.name, "model") if is_path(self.name) else None

    def load(self, auto_class: str, **options: Any) -> Any:
        """Call `from_pretrained` of a class of transformers, such as "AutoTokenizer".

        Raises:
            SpecError: the model is not found, lacks the files, or needs code that is not trusted.
        """
        folder = self.folder
        if folder is not None and not (folder / "config.json").is_file():
            raise SpecError(
                f"there is no {folder / 'config.json'}",
                "give a folder that `save_pretrained` wrote for a whole model; it must exist on every host",
                key="model.name",
            )
        with quiet():
            try:
                return getattr(library("transformers"), auto_class).from_pretrained(
                    str(folder or self.name),
                    revision=self.revision,
                    trust_remote_code=self.trust_remote_code,
                    **options,
                )
            except Exception as error:  # the Hub client, safetensors and tokenizers share no base class
                reason = " ".join(str(error).split())[:300]
                raise SpecError(
                    f"{auto_class} cannot load {self.name!r}: {reason}", self._remedy(error), key="model.name"
                ) from error

    def _remedy(self, error: Exception) -> str:
        if isinstance(error, ImportError):
            return INSTALL
        if "trust_remote_code" in str(error):
            return "the model runs its own Python code: read that code, then set `trust_remote_code: true`"
        if self.folder is not None:
            return "save the model and its tokenizer or image processor there with `save_pretrained`"
        return (
            "check the name (timm's models start with timm/) and the network; write a folder as an absolute path; "
            "for a gated model add `secrets: [HF_TOKEN]`"
        )
