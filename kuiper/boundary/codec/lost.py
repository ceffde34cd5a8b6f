"""The placeholder for a value that kuiper could not store."""

from typing import Any, NoReturn

from kuiper.errors import JobFailed

MAKE_STORABLE = "create it in each call, or keep its values, such as its state_dict()"


class LostValueUsed(JobFailed):
    """The user's code has used a `Lost`."""


class Lost:
    """Replaces a value that is not available. The user's code may overwrite it; any use stops the job."""

    def __init__(self, name: str) -> None:
        self._name = name

    def fail(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise LostValueUsed(
            f"{self._name} is needed from an earlier call, and the checkpoint could not hold it",
            f"{MAKE_STORABLE}; then submit the job again",
        )

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        self.fail()

    __call__ = __bool__ = __iter__ = __next__ = __len__ = __getitem__ = __setitem__ = __eq__ = __hash__ = fail
