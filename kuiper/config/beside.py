"""Composition with groups beside the spec, which is Hydra's; imported only where a spec has such groups."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml
from hydra import compose, initialize_config_dir
from hydra.core.config_search_path import ConfigSearchPath
from hydra.core.plugins import Plugins
from hydra.errors import HydraException
from hydra.plugins.search_path_plugin import SearchPathPlugin
from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException

from kuiper.compat.configs import upgraded_group
from kuiper.errors import SpecError


class UserGroups(SearchPathPlugin):
    """Tells Hydra of the groups beside the spec.

    As an override, hydra.searchpath, their folder would have to survive Hydra's grammar, which
    the name of a folder need not.
    """

    folder: Path | None = None

    def manipulate_search_path(self, search_path: ConfigSearchPath) -> None:
        if self.folder is not None:
            search_path.append(provider="spec", path=f"file://{self.folder.absolute()}")


Plugins.instance().register(UserGroups)


def composed(package: Path, user: Path | None, choices: Mapping[str, str]) -> DictConfig:
    """Return `package`/config.yaml with these choices, of `package` or of `user`, open to new keys.

    Raises:
        SpecError: Hydra cannot compose them.
    """
    UserGroups.folder = user
    try:
        with initialize_config_dir(str(package), job_name="kuiper", version_base="1.3"):
            tree = compose("config", overrides=[f"+{group}='{name}'" for group, name in choices.items()])
    except (HydraException, OmegaConfBaseException, yaml.YAMLError) as error:
        raise SpecError(" ".join(str(error).split())[:300], "correct the groups beside the spec") from error
    finally:
        UserGroups.folder = None
    OmegaConf.set_struct(tree, False)
    plain: Any = OmegaConf.to_container(tree, resolve=False)
    for group in choices:
        if isinstance(plain.get(group), dict) and (upgraded := upgraded_group(plain[group])) != plain[group]:
            tree[group] = upgraded
    return tree
