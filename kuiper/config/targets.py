"""Check of the objects that a configuration may build, from their files alone: nothing is imported.

A target is a dotted path: a module below an allowed prefix, and one name that it defines. So
`torch.optim.optimizer.torch.load`, whose prefix is innocent, is refused. Whoever builds the object
checks again, on the object itself.
"""

import ast
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

from kuiper.boundary.functions import is_placeholder
from kuiper.config import modules
from kuiper.config.signatures import Call, mismatch, unknown_keyword
from kuiper.spec import schema
from kuiper.spec.source import MOVE_TO_MODULE

ALLOWED = (
    "kuiper.",
    "torch.optim.",
    "torch.nn.",
    "torchvision.models.",
    "torchvision.transforms.",
    "argparse.Namespace",
)


def mentioned(value: Any) -> Iterable[Any]:
    """Every `_target_` anywhere in a configuration."""
    if isinstance(value, dict):
        if "_target_" in value:
            yield value["_target_"]
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from mentioned(item)


def refusal(
    target: Any, allow: Sequence[str], folder: Path, call: Call | None = None, here: bool = True
) -> tuple[str, str]:
    """Return the reason why a target may not or cannot be built, and a remedy; ("", "") for none.

    Args:
        target: dotted path of a class or function.
        allow: prefixes that the spec adds, each ending in a dot.
        folder: of the spec; its modules can be targets too.
        call: as it will be called; None where that is not known.
        here: whether it will be imported on this machine, which then needs what its module imports.
    """
    prefixes = (*ALLOWED, *allow)
    if not isinstance(target, str) or not all(part.isidentifier() for part in target.split(".")):
        return f"is {schema.shown(target)}, and must be a dotted path", "write module.name"
    if target.startswith("__main__.") and not (target.startswith(prefixes) and modules.find(["__main__"], folder)[0]):
        return f"is {target!r}, which is defined in the running script or notebook", MOVE_TO_MODULE
    if not target.startswith(prefixes):
        remedy = (
            f"if you trust it, add {target.partition('.')[0]} to `allow:` in the spec; "
            f"allowed now: {', '.join(prefix.rstrip('.') for prefix in prefixes)}"
        )
        return f"is {target!r}, which is not in a module that may be built from", remedy
    module, rest = modules.find(target.split("."), folder)
    if module is None:
        return f"is {target!r}, and no such module is installed or beside the spec", "correct the path"
    if here:
        modules.warn_if_hidden(target, folder)
    if len(rest) != 1:
        return f"is {target!r}, which is not one name in a module", "write module.name"
    if module.suffix != ".py":
        return "", ""
    try:
        message, remedy = _defined(modules.parsed(module), rest[0], call)
        if not message and here and modules.is_own(module, folder):
            message, remedy = modules.unimportable(module, folder)
            message = message and f"which cannot be imported: {message}"
    except SyntaxError as error:
        file = Path(error.filename).name if error.filename not in (None, "<unknown>") else module.name
        message, remedy = f"and {file}:{error.lineno} is not Python: {error.msg}", "correct that line"
    except (OSError, ValueError) as error:
        message, remedy = f"and {module.name} cannot be read: {error}", "correct that file"
    return (f"is {target!r}, {message}", remedy) if message else ("", "")


def lacks_parameter(target: Any, name: str, folder: Path) -> bool:
    """Return True if the files show that a function or a constructor takes no argument of this name."""
    _, node = _definition(target, folder)
    members = {getattr(each, "name", ""): each for each in node.body} if isinstance(node, ast.ClassDef) else {}
    function = members.get("__init__", node)
    return isinstance(function, ast.FunctionDef) and bool(unknown_keyword(function.args, Call(keywords=[name]))[0])


def parameters(target: Any, folder: Path) -> set[str] | None:
    """Return the parameters of a function or of an instance's call, or None if the files do not show them."""
    _, node = _definition(target, folder)
    function = _call_method(node) if isinstance(node, ast.ClassDef) else node
    return None if function is None else {each.arg for each in (*function.args.args, *function.args.kwonlyargs)}


def ignores_batches(target: Any, folder: Path) -> bool:
    """Return True if the files show that a `local_update` never uses its second argument."""
    _, node = _definition(target, folder)
    function = _call_method(node) if isinstance(node, ast.ClassDef) else node
    if function is None or function.decorator_list:
        return False
    used = {each.id for each in ast.walk(function) if isinstance(each, ast.Name)}
    return any(each.arg not in used for each in function.args.args[1 + (function is not node) :][:1])


def unset_parameters(choice: Mapping[str, Any], folder: Path, passed: int = 2, required: bool = False) -> set[str]:
    """Return the parameters of the user's function, after the first `passed`, that kuiper's arguments can fill.

    They have no written value, and either no default or, unless `required` is set, a placeholder.
    """
    is_built_in = choice["_target_"].startswith("kuiper.") and not choice["_target_"].startswith("kuiper.recipes.")
    node = None if is_built_in else _definition(choice["_target_"], folder)[1]
    function = _call_method(node) if isinstance(node, ast.ClassDef) else node
    if function is None:
        return set()
    arguments, is_method = function.args, function is not node
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + [*arguments.defaults, *arguments.kw_defaults]
    later = list(zip([*positional, *arguments.kwonlyargs], defaults, strict=True))[passed + is_method :]
    names = {each.arg for each, default in later if not default or (not required and _is_placeholder(each, default))}
    return names.difference(() if is_method else choice)


def _is_placeholder(parameter: ast.arg, default: ast.expr) -> bool:
    try:
        return is_placeholder(parameter.arg, ast.literal_eval(default))
    except ValueError, TypeError:  # Only building the job shows its value.
        return False


def returns_validation(target: Any, folder: Path) -> bool:
    """Return True if the files show that a dataset function names `validation` as a keyword or the key of a dict."""
    _, node = _definition(target, folder)
    parts = list(ast.walk(node)) if node else []
    keywords = [part.arg for part in parts if isinstance(part, ast.keyword)]
    return "validation" in [*keywords, *(part.value for part in parts if isinstance(part, ast.Constant))]


def lineage(target: str, folder: Path, depth: int = 8) -> Iterator[tuple[str, set[str]]]:
    """Iterate over a class and those ancestors that the files show, up to kuiper's: each path, and what it defines."""
    path, node = (target, None) if target.startswith("kuiper.") else _definition(target, folder)
    if not (isinstance(node, ast.ClassDef) and depth):
        yield path, set()
        return
    assigned = (each for one in node.body for each in getattr(one, "targets", [getattr(one, "target", one)]))
    yield path, {getattr(each, "id", "") or getattr(each, "name", "") for each in assigned}
    module = path.rpartition(".")[0]
    for base in node.bases:
        first, dot, rest = ast.unparse(base).partition(".")
        yield from lineage(_definition(f"{module}.{first}", folder)[0] + dot + rest, folder, depth - 1)


def constructor_names(target: str, folder: Path) -> set[str]:
    """Return the parameters and strings in `__init__` of the user's class and its ancestors, as the files show them."""
    classes = (_definition(path, folder)[1] for path, _ in lineage(target, folder) if not path.startswith("kuiper."))
    constructors = (each for one in classes if one for each in one.body if getattr(each, "name", "") == "__init__")
    nodes = [node for each in constructors for node in ast.walk(each)]
    strings = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    return strings | {node.arg for node in nodes if isinstance(node, ast.arg)}


def _definition(target: Any, folder: Path, hops: int = 3) -> tuple[str, ast.FunctionDef | ast.ClassDef | None]:
    """Return the path to which a name's imports lead, and its definition if the file there shows one."""
    module, rest = modules.find(target.split("."), folder) if isinstance(target, str) and target else (None, [])
    if module is None or module.suffix != ".py" or len(rest) != 1:
        return target, None
    try:
        tree = modules.parsed(module)
    except SyntaxError, OSError, ValueError:
        return target, None
    for node in reversed(list(modules.statements(tree.body))):
        if isinstance(node, ast.FunctionDef | ast.ClassDef) and node.name == rest[0]:
            return target, node
        for alias in node.names if isinstance(node, ast.Import | ast.ImportFrom) and hops else ():
            if (alias.asname or alias.name.partition(".")[0]) != rest[0]:
                continue
            if not isinstance(node, ast.ImportFrom):
                return alias.name if alias.asname else rest[0], None
            depth = node.level + (module.name != "__init__.py")
            package = target.split(".")[:-depth] if node.level else []
            return _definition(".".join(filter(None, [*package, node.module, alias.name])), folder, hops - 1)
    return target, None


def _method(node: ast.ClassDef, name: str) -> ast.FunctionDef | None:
    return next((one for one in node.body if isinstance(one, ast.FunctionDef) and one.name == name), None)


def _call_method(node: ast.ClassDef) -> ast.FunctionDef | None:
    return _method(node, "__call__") or _method(node, "forward")


@cache
def _definitions(module: ast.Module, name: str) -> list[ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef]:
    return [
        node
        for node in modules.statements(module.body)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) and node.name == name
    ]


def _defined(module: ast.Module, name: str, call: Call | None) -> tuple[str, str]:
    if definitions := _definitions(module, name):
        return _accepts(definitions[-1], call)
    names = modules.names(module)
    if name in names or "*" in names:
        return "", ""
    return f"and its module defines no {name!r}", schema.nearest(name, sorted(names))


def _accepts(node: ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef, call: Call | None) -> tuple[str, str]:
    """Check that a function, or a class with its own __init__, can be called so; a decorator may change that."""
    if isinstance(node, ast.AsyncFunctionDef):
        return "which is a coroutine, and is called as a function", "write `def` instead of `async def`"
    if isinstance(node, ast.ClassDef):
        return _class_accepts(node, call) if call else ("", "")
    if node.decorator_list and call:
        return unknown_keyword(node.args, call)
    return mismatch(node.args, call, bound=False) if call else ("", "")


def _class_accepts(node: ast.ClassDef, call: Call) -> tuple[str, str]:
    """Check a constructor. Where a class stands for a function, only the spec's arguments go to it."""
    init, method = _method(node, "__init__"), _call_method(node)
    if call.per_call is None or not (method or node.bases):
        return mismatch(init.args, call, bound=True) if init else ("", "")
    settings = Call(keywords=[name for name in call.keywords if name not in call.per_call], only_keywords=not method)
    if init and (fault := mismatch(init.args, settings, bound=True))[0]:
        return fault
    if method is None or method.decorator_list:
        return "", ""
    return mismatch(method.args, replace(call, keywords=call.per_call), bound=True)
