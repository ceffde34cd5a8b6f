"""Hydra's composition without its global state. This is the only module that uses Hydra's internals.

`hydra.compose` needs the process-wide instance and ConfigStore, which belong to the user's own Hydra application if
there is one. It also spends 0.1 s per call on Hydra's logging and launcher configuration, which kuiper does not use.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import yaml
from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra._internal.config_repository import CachingConfigRepository, ConfigRepository
from hydra._internal.config_search_path_impl import ConfigSearchPathImpl
from hydra._internal.defaults_list import create_defaults_list
from hydra.core.default_element import ResultDefault
from hydra.core.override_parser.types import Override
from hydra.errors import HydraException
from hydra.plugins.config_source import ConfigLoadError, ConfigResult, ConfigSource
from omegaconf import OmegaConf
from omegaconf.errors import OmegaConfBaseException

from kuiper.errors import SpecError

Read = Callable[[str], tuple[Any, str] | None]
"""Maps a config path, such as `optimizer/sgd`, to its content and the text with its header; None if it is absent."""


class CompositionError(SpecError):
    """Hydra cannot compose a config."""


def defaults_list(read: Read, name: str, overrides: Sequence[Override] = ()) -> list[ResultDefault]:
    """Return the configs that make up the config `name`, in merge order. `overrides` select options of groups."""
    with _repository(read) as repository:
        return _expand(repository, name, overrides)


def compose(read: Read, name: str, overrides: Sequence[Override] = ()) -> dict[str, Any]:
    """Return the config `name` merged with its defaults list, as plain data with unresolved interpolations."""
    with _repository(read) as repository:
        loader = ConfigLoaderImpl(ConfigSearchPathImpl())
        config = loader._compose_config_from_defaults_list(_expand(repository, name, overrides), repository)
        plain: Any = OmegaConf.to_container(config, resolve=False)
        return dict(plain)


def _expand(repository: CachingConfigRepository, name: str, overrides: Sequence[Override]) -> list[ResultDefault]:
    return create_defaults_list(repository, name, list(overrides), prepend_hydra=False, skip_missing=False).defaults


@contextmanager
def _repository(read: Read) -> Iterator[CachingConfigRepository]:
    repository = CachingConfigRepository(_Repository(ConfigSearchPathImpl()))
    repository.get_sources().append(_Source(read))  # added last, since the constructor copies its sources
    try:
        yield repository
    except RecursionError:
        raise CompositionError("a defaults list includes itself, directly or through other files") from None
    # Hydra rejects some malformed defaults lists with an assertion.
    except (HydraException, OmegaConfBaseException, yaml.YAMLError, ValueError, AssertionError) as error:
        message = " ".join(str(error).partition("Config search path")[0].split())[:300]
        raise CompositionError(message or "a defaults list is malformed") from error


class _Repository(ConfigRepository):
    def get_schema_source(self) -> ConfigSource:
        return _Source(lambda path: None)  # in place of the global ConfigStore


class _Source(ConfigSource):
    def __init__(self, read: Read) -> None:
        super().__init__("kuiper", "kuiper://")
        self.read = read

    @staticmethod
    def scheme() -> str:
        return "kuiper"

    def load_config(self, config_path: str) -> ConfigResult:
        found = self.read(config_path)
        if found is None:
            raise ConfigLoadError(f"Config not found: {config_path}")
        content, text = found
        return ConfigResult(self.provider, self.full_path(), OmegaConf.create(content), self._get_header_dict(text))

    def is_config(self, config_path: str) -> bool:
        return self.read(config_path) is not None

    def is_group(self, config_path: str) -> bool:
        return True  # callers pass overrides of groups only

    def available(self) -> bool:
        return True

    def list(self, config_path: str, results_filter: Any) -> list[str]:
        return []
