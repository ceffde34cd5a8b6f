"""A workaround for `ast.parse`, which is not thread-safe before Python 3.11.8 (CPython's gh-106905).

wandb parses source code while it starts in its thread. A call in the training thread at that time, such as one
through `inspect` or `torch.compile`, can raise a SystemError.
"""

from __future__ import annotations

import ast
import sys
from contextlib import suppress
from functools import cache, wraps
from typing import Any

_RETRIES = 10


@cache
def retry_interrupted_parses() -> None:
    """Make `ast.parse` try again after a SystemError. Unlike a lock, this is safe in a forked process."""
    if sys.version_info >= (3, 11, 8):
        return
    parse = ast.parse

    @wraps(parse)
    def retrying(*args: Any, **kwargs: Any) -> Any:
        for _ in range(_RETRIES):
            with suppress(SystemError):
                return parse(*args, **kwargs)
        return parse(*args, **kwargs)

    ast.parse = retrying
