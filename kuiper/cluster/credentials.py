"""Read the secrets of a spec from the environment, and the login and settings that wandb has stored on this machine."""

import configparser
import netrc
import os
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from kuiper.errors import SpecError
from kuiper.results.wandb_run import FROM_LOGIN, KEY, NO_UPLOAD

BASE_URL = "WANDB_BASE_URL"
CLOUD = {
    "https://api.forge.coreweave.com": "https://forge.coreweave.com/wandb",
    "https://api.wandb.ai": "https://wandb.ai",
}
"""The API of the hosted service in newer and older versions of wandb, each with its web app."""


class Login(NamedTuple):
    """An API key, and the server that it is for."""

    server: str
    key: str

    def __repr__(self) -> str:
        return f"Login({self.server!r})"


def own_server() -> str:
    """Return the server of WANDB_BASE_URL or of `wandb login --host`; "" if neither names one."""
    return (os.environ.get(BASE_URL) or _setting("base_url")).rstrip("/")


def forbidding_mode(*folders: str | Path) -> str:
    """Return wandb's mode on this machine if it forbids uploads, otherwise "".

    `wandb offline` and `wandb disabled` store it below the folder in which they run. That may be the working directory
    or one of `folders`. As in wandb, WANDB_MODE overrides it, and it overrides the user's settings.
    """
    roots = os.environ.get("WANDB_DIR") or ".", *folders
    stored = [mode for root in roots for name in (".wandb", "wandb") if (mode := _setting("mode", Path(root, name)))]
    modes = [os.environ["WANDB_MODE"]] if os.environ.get("WANDB_MODE") else stored or [_setting("mode")]
    return next((mode for mode in modes if mode in NO_UPLOAD), "")


def _setting(name: str, folder: Path | None = None) -> str:
    """Return a value from wandb's settings in a folder, by default from those of the user; "" if there is none."""
    settings = configparser.ConfigParser(interpolation=None)
    path = Path(folder or os.environ.get("WANDB_CONFIG_DIR") or "~/.config/wandb", "settings").expanduser()
    try:
        settings.read_string(path.read_text("utf-8-sig", errors="replace"))
    except OSError, configparser.Error:  # wandb ignores such a file too
        return ""
    return settings.get("default", name, fallback="")


def stored_login() -> Login | None:
    """Return the login in the user's netrc file; None without one, or if the file cannot be read."""
    own = own_server()
    try:
        machines = netrc.netrc(Path(os.environ.get("NETRC") or "~/.netrc").expanduser()).hosts
        for server in CLOUD if not own or own in CLOUD else [own]:
            entry = machines.get(urlsplit(server).netloc)  # never the `default` entry, which is another service's
            if entry and entry[2]:
                return Login(server, entry[2])
    except OSError, ValueError, netrc.NetrcParseError:
        pass
    return None


def has_login() -> bool:
    """Return True if this machine has a key of wandb, exported or from `wandb login`."""
    return KEY in os.environ or stored_login() is not None


def login_secrets(names: Collection[str]) -> Mapping[str, str]:
    """Return the variables that carry the stored login, if `secrets` names the key and the environment lacks it.

    The key of a self-hosted server comes with that server's address, or a host would send it to the hosted service.
    """
    login = stored_login() if KEY in names and KEY not in os.environ else None
    if login is None:
        return {}
    return {KEY: login.key, FROM_LOGIN: "1", **({} if login.server in CLOUD else {BASE_URL: login.server})}


def secret_values(names: Sequence[str]) -> dict[str, str]:
    """Read secrets from the environment, and wandb's key also from its login.

    Raises:
        SpecError: one is missing.
    """
    values = {**login_secrets(names), **{name: os.environ[name] for name in names if name in os.environ}}
    missing = [name for name in names if name not in values]
    if missing:
        message = f"secrets: {', '.join(missing)} not in the environment"
        raise SpecError(message, f"export {missing[0]}=... first" + ", or run `wandb login`" * (missing[0] == KEY))
    return values
