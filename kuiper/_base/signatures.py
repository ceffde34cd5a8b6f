"""Read the parameters of functions."""

import inspect
from annotationlib import Format
from functools import partial

signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)
"""Like `inspect.signature`, but an annotation may name what is imported only under `TYPE_CHECKING`."""
