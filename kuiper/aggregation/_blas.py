"""Linear algebra of n x n matrices on one thread.

The threads of a BLAS keep spinning after each product and would take the cores of torch's threads.
"""

from collections.abc import Callable
from functools import lru_cache, wraps
from typing import Any


def on_one_thread[**Arguments, Result](function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Return the function with NumPy's and SciPy's linear algebra in it limited to one thread."""

    @wraps(function)
    def limited(*arguments: Arguments.args, **named: Arguments.kwargs) -> Result:
        with _controller().limit(limits=1, user_api="blas"):
            return function(*arguments, **named)

    return limited


@lru_cache(maxsize=1)
def _controller() -> Any:
    import scipy.linalg  # noqa: F401 - it brings a BLAS of its own
    from threadpoolctl import ThreadpoolController

    return ThreadpoolController()
