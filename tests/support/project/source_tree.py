"""Reads the project's source for the tests that enforce its rules."""

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = "quorate"
TESTING_PACKAGE = "quorate_testing"
"""The sibling package, which the store never imports."""


class SourceFile(NamedTuple):
    """One Python file, by its path from the project's root, with slashes."""

    path: str
    text: str

    @property
    def layer(self) -> str:
        """The folder below `src/quorate`; for the package's own modules, and for other files, the file's name.

        Layers of the sibling package have its name in front: `quorate_testing.sim`."""
        parts = Path(self.path).parts
        layer = parts[2] if len(parts) > 3 else Path(self.path).stem
        return f"{TESTING_PACKAGE}.{layer}" if parts[1] == TESTING_PACKAGE else layer

    def tree(self) -> ast.Module:
        return ast.parse(self.text, self.path)


def source_files(folder: str) -> list[SourceFile]:
    """All Python files under `folder` (from the project's root), in the order of their paths."""
    paths = sorted((ROOT / folder).rglob("*.py"))
    return [SourceFile(path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8")) for path in paths]


def imported_modules(file: SourceFile, tree: ast.Module | None = None) -> Iterator[tuple[int, str]]:
    """Yield (line, dotted name) for every import anywhere in a file. `from a import b` gives `a.b`."""
    for node in ast.walk(tree or file.tree()):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node.lineno, alias.name
        elif isinstance(node, ast.ImportFrom):
            module = _absolute_module_name(file, node)
            for alias in node.names:
                yield node.lineno, f"{module}.{alias.name}"


def find_calls(tree: ast.AST) -> Iterator[tuple[int, str, str]]:
    """Yield (line, callee, arguments) for every call, with the callee and arguments as source text."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            yield node.lineno, _unparse_fast(node.func), ", ".join(map(_unparse_fast, node.args))


def _unparse_fast(node: ast.expr) -> str:
    """Like `ast.unparse`, but ten times as fast for the usual arguments of a call."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return f"{_unparse_fast(node.value)}.{node.attr}"
    return repr(node.value) if isinstance(node, ast.Constant) else ast.unparse(node)


def _absolute_module_name(file: SourceFile, node: ast.ImportFrom) -> str:
    """The absolute name of the module that is imported from."""
    if not node.level:
        return node.module or ""
    package = Path(file.path).with_suffix("").parts[1 : -node.level]
    return ".".join((*package, node.module) if node.module else package)
