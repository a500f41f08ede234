"""A node reaches the outside world only through ports, so the simulator runs production code, and a seed repeats
exactly.

The layers of a node have a list of what they *may* import, so an unforeseen clock, random source or thread is refused
too. Extend it only by modules without time, randomness, IO and threads.
"""

import ast
from collections.abc import Iterator

import pytest

from tests.support.project.source_tree import PACKAGE, SourceFile, find_calls, imported_modules, source_files

PURE_MODULES = frozenset(
    {
        *(
            "__future__",
            "abc",
            "array",
            "base64",
            "binascii",
            "bisect",
            "collections",
            "dataclasses",
            "datetime",
            "enum",
            "decimal",
            "functools",
            "hashlib",
        ),
        *(
            "heapq",
            "hmac",
            "itertools",
            "json",
            "math",
            "mypy_extensions",
            "operator",
            "re",
            "shlex",
            "string",
            "struct",
            "types",
            "typing",
            "msgspec",
            "xxhash",
            "zlib",
        ),
    }
)
"""What pure modules may import from outside the project."""
NODE_MODULES = PURE_MODULES | {"contextlib", "logging"}
"""Logging is allowed, because a log line changes none of the node's decisions."""
DATA_MODULES = PURE_MODULES | {"contextlib", "copy"}
PURE_LAYERS = {
    **dict.fromkeys(("base", "storage", "net", "dynamo", "metadata", "replica", "node"), NODE_MODULES),
    **dict.fromkeys(("compat", "values", "interface"), PURE_MODULES),
    "data": DATA_MODULES,
}

CLOCK_CALLS = {
    f"{module}{call}"
    for module in ("", "datetime.")
    for call in ("datetime.now", "datetime.utcnow", "datetime.today", "date.today")
}
UNSTABLE_CALLS = frozenset({*CLOCK_CALLS, "id", "hash", "open", "input", "print", "eval", "exec", "__import__"})
"""Calls whose results differ between two runs of one seed, or that bypass the ports."""

ORDER_INDEPENDENT_CALLS = frozenset({"sorted", "set", "frozenset", "any", "all", "len", "sum", "min", "max"})
"""Functions that may consume a generator over a set, because their result does not depend on the order."""


def impure_imports(file: SourceFile) -> list[str]:
    allowed = PURE_LAYERS[file.layer] | {PACKAGE}
    return [
        f"{file.path}:{line}: imports {name}"
        for line, name in imported_modules(file)
        if name.partition(".")[0] not in allowed or name.startswith((f"{PACKAGE}._platform", f"{PACKAGE}._process"))
    ]


def order_violations(file: SourceFile) -> list[str]:
    """Return the places where `file` makes a nondeterministic call, or iterates over a set in its arbitrary order."""
    tree = file.tree()
    breaches = [
        f"{file.path}:{line}: {name}() is not the same in every run"
        for line, name, _ in find_calls(tree)
        if name in UNSTABLE_CALLS
    ]
    known = set(_names_of_sets(tree))
    order_free = {
        id(argument)
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ORDER_INDEPENDENT_CALLS
        for argument in node.args
    }
    for node in ast.walk(tree):
        if id(node) not in order_free:
            breaches += [
                f"{file.path}:{walked.lineno}: walks over the set {ast.unparse(walked)} in no certain order; sort it"
                for walked in _iterated_expressions(node)
                if _is_set(walked, known)
            ]
    return breaches


def _iterated_expressions(node: ast.AST) -> list[ast.expr]:
    """Return the expressions that `node` iterates over, where the order matters."""
    if isinstance(node, ast.For):
        return [node.iter]
    if isinstance(node, ast.ListComp | ast.GeneratorExp | ast.DictComp):
        return [generator.iter for generator in node.generators]
    if isinstance(node, ast.Call) and ast.unparse(node.func) in ("list", "tuple", "iter", "enumerate", "dict.fromkeys"):
        return node.args[:1]
    if isinstance(node, ast.Starred):
        return [node.value]
    return []


def _is_set(node: ast.expr, known: set[str]) -> bool:
    if isinstance(node, ast.Set | ast.SetComp):
        return True
    if isinstance(node, ast.Call):
        return ast.unparse(node.func) in ("set", "frozenset")
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.BitOr | ast.BitAnd | ast.Sub | ast.BitXor):
        return _is_set(node.left, known) or _is_set(node.right, known)
    return ast.unparse(node) in known


def _names_of_sets(tree: ast.Module) -> Iterator[str]:
    """Return the names and attributes that the file declares or creates as sets."""
    for node in ast.walk(tree):
        if isinstance(node, ast.AnnAssign | ast.arg) and node.annotation is not None:
            if ast.unparse(node.annotation).split("[")[0] in ("set", "frozenset", "Set", "AbstractSet"):
                yield node.arg if isinstance(node, ast.arg) else ast.unparse(node.target)
        elif isinstance(node, ast.Assign) and _is_set(node.value, set()):
            for target in node.targets:
                yield ast.unparse(target)


def test_node_code_imports_only_modules_without_side_effects() -> None:
    files = [file for file in source_files("src/quorate") if file.layer in PURE_LAYERS]
    assert {file.layer for file in files} == PURE_LAYERS.keys()
    assert [breach for file in files for breach in impure_imports(file)] == []


@pytest.mark.extended
def test_node_code_has_no_nondeterministic_iteration_order() -> None:
    files = [file for file in source_files("src/quorate") if file.layer in PURE_LAYERS]
    assert [breach for file in files for breach in order_violations(file)] == []


@pytest.mark.parametrize(
    ("layer", "text"),
    [
        ("dynamo", "import time"),
        ("replica", "def f():\n    import asyncio.locks"),
        ("node", "from quorate._platform import sync_file"),
        ("values", "import logging"),
        ("data", "from random import random"),
    ],
)
def test_the_determinism_check_detects_an_import_with_side_effects(layer: str, text: str) -> None:
    assert len(impure_imports(SourceFile(f"src/quorate/{layer}/x.py", text))) == 1


@pytest.mark.parametrize(
    "text",
    [
        "for x in {1, 2}: pass",
        "for x in set(y): pass",
        "a = {1}\nb = [x for x in a]",
        "def f(a: set[int]) -> None:\n    return list(a)",
        "class C:\n    def f(self):\n        self.a: set[int] = set()\n        return next(x for x in self.a)",
        "a = set()\nb = [*a]",
        "for x in a.keys() - set(b): pass",
        "key = id(x)",
        "key = hash('x')",
        "open('x')",
    ],
)
def test_the_determinism_check_detects_a_nondeterministic_order(text: str) -> None:
    assert len(order_violations(SourceFile("src/quorate/dynamo/x.py", text))) == 1


@pytest.mark.parametrize(
    "text",
    [
        "for x in sorted({1, 2}): pass",
        "a = set(b)\nc = any(x > 1 for x in a)",
        "a = {1}\nb = {x + 1 for x in a}",
        "for x in [1, 2]: pass",
        "a = {1: 2}\nfor x in a: pass",
    ],
)
def test_the_determinism_check_allows_a_deterministic_order(text: str) -> None:
    assert order_violations(SourceFile("src/quorate/dynamo/x.py", text)) == []
