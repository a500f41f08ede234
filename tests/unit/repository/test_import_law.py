"""The import law: layers depend downwards only, and a node touches the world through ports alone.

That is what makes the simulator honest (it runs the very code that production runs) and equal seeds give equal
traces. The law reads every import statement, also inside functions and under `TYPE_CHECKING`.

The layers of a node have a list of what *may* be imported, so an unforeseen clock, random source or thread is refused
too. Extend it only by modules without time, chance, IO and threads.

A folder's `__init__.py` lists its pure modules, which need no running node. They import only each other, and the
layers outside a node may import only them.
"""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.unit.source_tree import PACKAGE, ROOT, TESTING, SourceFile, calls, imported_modules, source_files

NODE = frozenset({"base", "storage", "net", "dynamo", "node"})
"""The layers of a node."""
PURE = "pure"
"""Stands for the pure modules of those layers."""

LAYERS: dict[str, frozenset[str]] = {
    "base": frozenset(),
    "storage": frozenset({"base"}),
    "net": frozenset({"base"}),
    "dynamo": frozenset({"base", "storage", "net"}),
    "node": NODE | {"compat"},
    "compat": frozenset({PURE}),
    "core": frozenset({PURE}),
    "adapters": frozenset({PURE}),
    "data": frozenset({PURE}),
    "api": frozenset({PURE, "data"}),
    "client": frozenset({PURE}),
    "server": NODE | {"compat", "data", "adapters", "api", "dashboard", "_compiled", "_process"},
    "dashboard": frozenset({PURE}),
    "cli": frozenset({PURE, "data", "client", "server", "_compiled", "_process"}),
    "_compiled": frozenset(),
    "_process": frozenset(),
    "_platform": frozenset(),
    "__init__": frozenset({PURE, "client", "aio", "_compiled"}),
    "aio": frozenset({PURE, "client"}),
    "__main__": frozenset({"cli"}),
    f"{TESTING}.sim": NODE | {"adapters", "data", "api", "client", "_compiled"},
    f"{TESTING}.fuzz": NODE | {"data", "api", f"{TESTING}.sim"},
    f"{TESTING}.trials": frozenset({PURE, "data", "adapters", "client", "server", f"{TESTING}.sim"}),
    f"{TESTING}.bench": frozenset({PURE, "client", "_process"}),
    f"{TESTING}.cli": frozenset({PURE, "cli", "_compiled", f"{TESTING}.sim", f"{TESTING}.bench"}),
    f"{TESTING}.models": frozenset(),
    f"{TESTING}.__init__": frozenset(),
}
"""Layer → the other layers that it may import. Single modules of the package stand here as layers of their own.

`_platform` counts as part of the standard library for the layers that may do IO."""

PURE_MODULES = frozenset(
    {
        *(
            "__future__",
            "array",
            "base64",
            "binascii",
            "bisect",
            "collections",
            "dataclasses",
            "enum",
            "decimal",
            "functools",
            "hashlib",
        ),
        *(
            "heapq",
            "hmac",
            "itertools",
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
"""The node may say what it does; a log line changes nothing that it decides."""
DATA_MODULES = PURE_MODULES | {"contextlib", "copy", "json"}
PURE_LAYERS = {**dict.fromkeys(NODE, NODE_MODULES), "compat": PURE_MODULES, "data": DATA_MODULES}
ASSEMBLIES = ("src/quorate/node/node.py", "src/quorate/server/process.py")
IMPORTS_MAX = 30
FILES_MAX = 25

UNSTABLE_CALLS = frozenset({"id", "hash", "open", "input", "print", "eval", "exec", "__import__"})
"""Calls that differ between two runs of one seed, or reach around the ports."""

ORDER_FREE = frozenset({"sorted", "set", "frozenset", "any", "all", "len", "sum", "min", "max"})
"""What a generator over a set may be handed to: the order does not show in the result."""


@cache
def pure_modules() -> frozenset[str]:
    """The modules that the folders of a node list as pure."""
    found = set()
    for layer in NODE:
        for path in (ROOT / "src" / PACKAGE / layer).rglob("__init__.py"):
            package = ".".join(path.parent.relative_to(ROOT / "src").parts)
            listed = path.read_text().partition("Pure modules:")[2]
            found |= {f"{package}.{name}" for name in re.findall(r"`(\w+)`", listed)}
    return frozenset(found)


def module_of(name: str) -> str:
    """The module that an imported `name` is, or comes from."""
    return name if (ROOT / "src" / f"{name.replace('.', '/')}.py").exists() else name.rpartition(".")[0]


def law_breaches(file: SourceFile) -> list[str]:
    """Every import of `file` that its layer forbids, as lines for a person to read."""
    breaches = []
    for line, name in imported_modules(file):
        reason = _forbidden(file.layer, name)
        if reason:
            breaches.append(f"{file.path}:{line}: {file.layer} imports {name}: {reason}")
    return breaches


def _forbidden(layer: str, name: str) -> str:
    top, _, rest = name.partition(".")
    if top not in (PACKAGE, TESTING):
        allowed = PURE_LAYERS.get(layer)
        return "not on the list of pure modules" if allowed is not None and top not in allowed else ""
    if name.startswith(f"{PACKAGE}.compat.levels"):  # It imports nothing.
        return ""
    if name.startswith(f"{PACKAGE}.compat.startup"):
        rest = "server"
    if name.startswith(f"{PACKAGE}.compat.per_key"):
        rest = "node"
    target = rest.partition(".")[0]
    if top == TESTING:
        target = f"{TESTING}.{target or '__init__'}"
    if target in ("", "__version__") or target == layer or (target == "_platform" and layer not in PURE_LAYERS):
        return ""
    if target not in LAYERS:
        return f"'{target}' is no layer; name it in this test"
    if target not in LAYERS[layer] and not (PURE in LAYERS[layer] and module_of(name) in pure_modules()):
        return "imports point down only, and only assembly points know adapters and nodes"
    return ""


def order_breaches(file: SourceFile) -> list[str]:
    """Where `file` calls what is unstable, or walks over a set in its arbitrary order."""
    tree = file.tree()
    breaches = [
        f"{file.path}:{line}: {name}() is not the same in every run"
        for line, name, _ in calls(tree)
        if name in UNSTABLE_CALLS
    ]
    known = set(_names_of_sets(tree))
    order_free = {
        id(argument)
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ORDER_FREE
        for argument in node.args
    }
    for node in ast.walk(tree):
        if id(node) not in order_free:
            breaches += [
                f"{file.path}:{walked.lineno}: walks over the set {ast.unparse(walked)} in no certain order; sort it"
                for walked in _walked(node)
                if _is_set(walked, known)
            ]
    return breaches


def _walked(node: ast.AST) -> list[ast.expr]:
    """What `node` takes the elements of, one after the other, where the order matters."""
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
    """Names and attributes that the file declares as sets or makes sets of."""
    for node in ast.walk(tree):
        if isinstance(node, ast.AnnAssign | ast.arg) and node.annotation is not None:
            if ast.unparse(node.annotation).split("[")[0] in ("set", "frozenset", "Set", "AbstractSet"):
                yield node.arg if isinstance(node, ast.arg) else ast.unparse(node.target)
        elif isinstance(node, ast.Assign) and _is_set(node.value, set()):
            for target in node.targets:
                yield ast.unparse(target)


def test_every_import_points_down() -> None:
    files = source_files("src")
    assert len(files) > 50, "the source was found"
    assert not {file.layer for file in files} - LAYERS.keys(), "every folder is a layer of the law"
    assert [breach for file in files for breach in law_breaches(file)] == []


def test_pure_modules_import_only_each_other() -> None:
    breaches = []
    for module in sorted(pure_modules()):
        path = f"src/{module.replace('.', '/')}.py"
        for line, name in imported_modules(SourceFile(path, (ROOT / path).read_text())):
            is_ours = name.startswith(f"{PACKAGE}.") and name.split(".")[1] in NODE
            if name == "logging" or (is_ours and module_of(name) not in pure_modules()):
                breaches.append(f"{path}:{line}: {name}")
    assert breaches == []


def test_no_module_or_folder_is_too_large_to_survey() -> None:
    files = source_files("src/quorate")
    for file in files:
        ours = {module_of(name) for _, name in imported_modules(file) if name.startswith(f"{PACKAGE}.")}
        assert len(ours) <= IMPORTS_MAX or file.path in ASSEMBLIES, f"{file.path} imports {len(ours)} modules"
    folders = Counter(str(Path(file.path).parent) for file in files)
    assert {folder: count for folder, count in folders.items() if count > FILES_MAX} == {}


@pytest.mark.extended
def test_nodes_behave_the_same_in_every_run() -> None:
    files = [file for file in source_files("src/quorate") if file.layer in PURE_LAYERS]
    assert [breach for file in files for breach in order_breaches(file)] == []


def test_front_ends_leave_changes_to_the_data_layer() -> None:
    """What a command writes is decided in `data/`, so that it is the same for every protocol."""
    for file in source_files("src/quorate/api"):
        for node in ast.walk(file.tree()):
            name = getattr(node, "name" if isinstance(node, ast.alias) else "attr", None)
            assert name not in ("Change", "DELETE"), file.path
            assert not (isinstance(node, ast.Call) and ast.unparse(node.func) == "LifetimeRequest"), file.path
            assert not (isinstance(node, ast.keyword) and node.arg == "changes"), file.path


def test_servers_are_given_their_tables() -> None:
    """Only `server.py` imports the commands or routes. Any other module would be in an import circle with them all."""
    for file in source_files("src/quorate/api"):
        tables = [name for _, name in imported_modules(file) if ".resp.commands" in name or ".http.routes" in name]
        assert not tables or file.path.endswith("server.py") or "/commands/" in file.path, file.path


def test_only_assembly_points_know_adapters_and_nodes() -> None:
    """The law itself: whoever edits the table above must edit this too, and think twice."""
    sim, trials, fuzz = f"{TESTING}.sim", f"{TESTING}.trials", f"{TESTING}.fuzz"
    assert {layer for layer, below in LAYERS.items() if "adapters" in below} == {"server", sim, trials}
    assert {layer for layer, below in LAYERS.items() if "node" in below} == {"node", "server", sim, fuzz}


def test_the_store_does_not_know_the_package_that_tests_it() -> None:
    """Neither by an import nor by a name in a string: the command line finds it through its entry points."""
    assert [file.path for file in source_files("src/quorate") if TESTING in file.text] == []
    for layer, below in LAYERS.items():
        assert layer.startswith(TESTING) or not any(other.startswith(TESTING) for other in below), layer


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("src/quorate/dynamo/ring/x.py", "import time"),
        ("src/quorate/dynamo/x.py", "from random import random"),
        ("src/quorate/dynamo/x.py", "def f():\n    import asyncio.locks"),
        ("src/quorate/dynamo/x.py", "from quorate.node.node import Node"),
        ("src/quorate/dynamo/x.py", "from quorate import client"),
        ("src/quorate/dynamo/x.py", "from quorate.values.elements.changes import Change"),
        ("src/quorate/node/x.py", "import threading"),
        ("src/quorate/node/x.py", "from quorate.compat.startup import upgrading"),
        ("src/quorate/compat/x.py", "import socket"),
        ("src/quorate/node/x.py", "from quorate._platform import sync_file"),
        ("src/quorate/node/x.py", "from quorate.adapters.storage.memory import MemoryEngine"),
        ("src/quorate/data/x.py", "from quorate.api.resp import replies"),
        ("src/quorate/data/x.py", "import random"),
        ("src/quorate/node/x.py", "from quorate.data.session import Session"),
        ("src/quorate/api/resp/x.py", "from quorate.node.node import Node"),
        ("src/quorate/api/resp/x.py", "from ...adapters import storage"),
        ("src/quorate/client/x.py", "if TYPE_CHECKING:\n    from quorate.server import process"),
        ("src/quorate/adapters/x.py", "import quorate.node.node"),
        ("src/quorate/cli/x.py", "from quorate.adapters.storage.rocksdb import RocksEngine"),
        ("src/quorate/server/x.py", "from quorate.newlayer import thing"),
        ("src/quorate/cli/x.py", "from quorate_testing.sim.run import run"),
        ("src/quorate/dynamo/x.py", "import quorate_testing"),
        ("src/quorate_testing/sim/x.py", "from quorate_testing.trials import run"),
        ("src/quorate_testing/trials/x.py", "from quorate.node.node import Node"),
    ],
)
def test_a_forbidden_import_is_seen(path: str, text: str) -> None:
    assert len(law_breaches(SourceFile(path, text))) == 1


@pytest.mark.parametrize(
    ("path", "text"),
    [
        (
            "src/quorate/dynamo/x.py",
            "import msgspec\nfrom collections.abc import Set\nfrom quorate.dynamo.ring import ring",
        ),
        (
            "src/quorate/node/x.py",
            "import logging\nfrom quorate import __version__\nfrom quorate.base import ports",
        ),
        ("src/quorate/server/x.py", "import asyncio\nfrom quorate.adapters.storage.rocksdb import RocksEngine"),
        ("src/quorate/api/resp/x.py", "from . import parser\nfrom ..resp import replies"),
        ("src/quorate_testing/sim/x.py", "import time\nfrom quorate.node.node import Node\nfrom . import run"),
    ],
)
def test_a_lawful_import_is_let_through(path: str, text: str) -> None:
    assert law_breaches(SourceFile(path, text)) == []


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
def test_an_uncertain_order_is_seen(text: str) -> None:
    assert len(order_breaches(SourceFile("src/quorate/dynamo/x.py", text))) == 1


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
def test_a_certain_order_is_let_through(text: str) -> None:
    assert order_breaches(SourceFile("src/quorate/dynamo/x.py", text)) == []
