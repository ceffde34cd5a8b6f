"""What `check` knows of a function or class: from the object if it is the user's, and otherwise from its file."""

import ast
import dis
import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from inspect import Parameter, Signature
from pathlib import Path
from typing import Any

from kuiper._base.signatures import signature
from kuiper.boundary.functions import is_placeholder
from kuiper.config import modules


@dataclass(frozen=True)
class Definition:
    """A function or class. In its signatures, a default is None if it is a placeholder, and otherwise `...`.

    Attributes:
        signature: of the function or the constructor; None if it is not known.
        method: of a call of the class's instances.
        is_exact: False if a decorator may supply arguments.
        lineage: a class and its ancestors in order: the dotted path of each, and the names that it defines.
        strings: the parameters and strings in the constructors of those that are not kuiper's.
        ignores_second: True if a call never reads its second argument.
    """

    signature: Signature | None = None
    method: Signature | None = None
    is_class: bool = False
    is_coroutine: bool = False
    is_exact: bool = True
    lineage: tuple[tuple[str, set[str]], ...] = ()
    strings: frozenset[str] = frozenset()
    ignores_second: bool = False

    @property
    def call(self) -> Signature | None:
        """The signature of the function, or of the instance that stands for one."""
        return self.method if self.is_class else self.signature


def of_object(found: Callable[..., Any]) -> Definition:
    """Describe an imported function or class."""
    is_exact = not hasattr(found, "__wrapped__")
    if not inspect.isclass(found):
        is_async, ignores = inspect.iscoroutinefunction(found), _ignores(found, 1)
        return Definition(_plain(found), is_coroutine=is_async, is_exact=is_exact, ignores_second=ignores)
    caller = next((each for each in found.__mro__ if "__call__" in vars(each)), None)
    name = "forward" if caller and caller.__module__ == "torch.nn.modules.module" else "__call__"
    method = caller and getattr(found, name)
    is_bound = inspect.isfunction(inspect.getattr_static(found, name, None))
    codes = [
        code
        for each in found.__mro__
        if not each.__module__.startswith(("kuiper.", "torch."))
        and (code := getattr(vars(each).get("__init__"), "__code__", None))
    ]
    names = [name for code in codes for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]]
    return Definition(
        _plain(found),
        _plain(method, skipped=is_bound) if method else None,
        is_class=True,
        is_exact=is_exact and not any(hasattr(each, "__wrapped__") for each in (method, found.__init__)),
        lineage=tuple((f"{each.__module__}.{each.__name__}", set(vars(each))) for each in found.__mro__),
        strings=frozenset([*names, *(each for code in codes for each in code.co_consts if isinstance(each, str))]),
        ignores_second=_ignores(method, 1 + is_bound),
    )


def _plain(function: Callable[..., Any], skipped: int = 0) -> Signature | None:
    """Return a signature without the user's objects, and without its first parameters."""
    try:
        parameters = [*signature(function).parameters.values()]
    except TypeError, ValueError:  # It is written in C.
        return None
    kept = [each for at, each in enumerate(parameters) if at >= skipped or each.kind is each.VAR_POSITIONAL]
    return Signature([Parameter(each.name, each.kind, default=_default(each)) for each in kept])


def _default(parameter: Parameter) -> Any:
    if parameter.default is parameter.empty:
        return parameter.empty
    return None if is_placeholder(parameter.name, parameter.default) else ...


def _ignores(function: Any, place: int) -> bool:
    code = getattr(function, "__code__", None)
    if code is None or code.co_argcount <= place:
        return False
    operands = (each.argval for each in dis.get_instructions(code))
    return not any(code.co_varnames[place] in (each if isinstance(each, tuple) else [each]) for each in operands)


def of_source(target: str, folder: Path, hops: int = 3) -> Definition:
    """Describe a target of kuiper's or PyTorch's without importing torch. A name that it imports is followed."""
    module, rest = modules.find(target.split("."), folder)
    with suppress(SyntaxError, OSError, ValueError):
        if module and module.suffix == ".py" and len(rest) == 1:
            node = _bindings(modules.parsed(module)).get(rest[0])
            if isinstance(node, ast.FunctionDef | ast.ClassDef):
                return _of_node(node)
            if isinstance(node, ast.ImportFrom) and hops:
                package = target.split(".")[: -1 - (module.name != "__init__.py")]
                [path] = modules.imported_names(node, package)
                return replace(of_source(".".join(path), folder, hops - 1), is_exact=False)
    return Definition()


def names_in(module: Path) -> set[str]:
    """Return the names that the file of a module defines, with `*` if it may have others."""
    return {"*" if name == "__getattr__" else name for name in _bindings(modules.parsed(module))}


@cache
def _bindings(module: ast.Module) -> dict[str, ast.AST]:
    return dict(_bound(module))


def _bound(node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        yield node.name, node
    elif isinstance(node, ast.ImportFrom):
        yield from ((each.asname or each.name, ast.ImportFrom(node.module, [each], node.level)) for each in node.names)
    elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
        yield node.id, node
    else:
        yield from (pair for child in ast.iter_child_nodes(node) for pair in _bound(child))


@cache
def _of_node(node: ast.FunctionDef | ast.ClassDef) -> Definition:
    if isinstance(node, ast.FunctionDef):
        return Definition(_written(node), is_exact=not node.decorator_list)
    methods = {each.name: _written(each, skipped=1) for each in node.body if isinstance(each, ast.FunctionDef)}
    init, method = methods.get("__init__"), methods.get("__call__") or methods.get("forward")
    return Definition(init, method, is_class=True, strings=frozenset(init.parameters if init else ()))


def _written(function: ast.FunctionDef, skipped: int = 0) -> Signature:
    given, empty = function.args, Parameter.empty
    positional = [*given.posonlyargs, *given.args]
    defaults = [None] * (len(positional) - len(given.defaults)) + given.defaults
    parameters = [
        *((each, Parameter.POSITIONAL_OR_KEYWORD, default) for each, default in zip(positional, defaults, strict=True)),
        (given.vararg, Parameter.VAR_POSITIONAL, None),
        *(
            (each, Parameter.KEYWORD_ONLY, value)
            for each, value in zip(given.kwonlyargs, given.kw_defaults, strict=True)
        ),
        (given.kwarg, Parameter.VAR_KEYWORD, None),
    ][skipped:]
    return Signature(
        [Parameter(each.arg, kind, default=... if value else empty) for each, kind, value in parameters if each]
    )
