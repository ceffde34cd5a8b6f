"""Let the code of release 0.2.0 run with tokenizers 0.x, which transformers requires.

That code calls `Tokenizer.compile()`, which only tokenizers 1.x has; the token ids are the same without it. `resume`
and `retry` put this file beside the old code as tokenizers.py, where it replaces itself by the real library.
"""

import importlib.machinery
import importlib.util
import os
import sys

if __name__ == "tokenizers":
    here = os.path.dirname(os.path.realpath(__file__))
    spec = importlib.machinery.PathFinder.find_spec(
        __name__, [one for one in sys.path if os.path.realpath(one) != here]
    )
    if spec is None or spec.loader is None:
        raise ModuleNotFoundError("No module named 'tokenizers'", name=__name__)
    library = sys.modules[__name__] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(library)
    if not hasattr(library.Tokenizer, "compile"):
        library.Tokenizer.compile = lambda tokenizer: tokenizer
