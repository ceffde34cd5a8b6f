"""An old import path gives the same module object as today's."""

from importlib import import_module

import pytest

from kuiper.compat.names import MODULES


@pytest.mark.parametrize("old", MODULES)
def test_an_old_path_is_another_name_of_the_module(old):
    module = import_module(old)
    assert module is import_module(MODULES[old]) and module.__spec__.name == MODULES[old]
