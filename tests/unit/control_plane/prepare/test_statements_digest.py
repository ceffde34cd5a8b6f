"""Comments and blank lines are not code. Python's own parser says which edits change a module."""

import ast

import pytest

from kuiper.identity.code_digest import statements_digest

SOURCE = 'def f(x):\n    """Doc."""\n    if x:\n        x = [1,\n 2]\n    return f"é#{x}" + """a # b \n\n"""\n'


@pytest.mark.parametrize(("old", "new"), [
    ("def", "# top\n\ndef"), ("if x:", "if x:  # é"), ("[1,", "[1,  # one\n"), ("\n", "\r\n"), ("def", "\ufeffdef"),
    ('\n"""\n', '\n"""'), ('\n"""\n', '\n""" # end'), ("# b", "# c"), ("b \n\n", "b \n"), ("b \n", "b\n"), ("é#", "é##"),
    ("    return", "        return"), ("Doc", "Other"), ("def", "# coding: latin-1\ndef"),
])
def test_the_digest_changes_with_the_syntax_tree(old: str, new: str) -> None:
    before, after = SOURCE.encode(), SOURCE.replace(old, new).encode()
    same_tree = ast.dump(ast.parse(before)) == ast.dump(ast.parse(after))
    assert before != after and (statements_digest(before) == statements_digest(after)) == same_tree


@pytest.mark.parametrize("source", [b'"""open', b"\xff\xfe", b"# coding: none\n"])
def test_a_broken_module_has_no_digest(source: bytes) -> None:
    assert statements_digest(source) is None


def test_moving_a_statement_out_of_a_loop_changes_the_digest() -> None:
    loop = b"for batch in batches:\n    backward(batch)\n"
    assert statements_digest(loop + b"    step()\n") != statements_digest(loop + b"step()\n")
