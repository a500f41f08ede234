"""Generates the Python reference from the signatures and docstrings of the public names."""

import ast
import inspect
import re
from annotationlib import Format
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, Final

from tools.reference.markdown import document

import quorate

_FIRST: Final = ("connect", "Client", "Bucket", "Got", "Sibling", "Transaction", "TransactionBucket")
_INTRODUCTION: Final = """\
These are the names in `quorate`. `quorate.aio` has the same functions and classes for asyncio: await their calls, and
iterate with `async for`. For examples, see [Python](../build/python.md).

`Key` is `str` or `bytes`, and `Seconds` is an `int`, or a `timedelta`, which is rounded up to whole seconds. In a
`TypedBucket[Cart]`, `Written` is `Cart`, and `Read` is `Cart | None`."""


def page() -> str:
    public = {name: getattr(quorate, name) for name in (*_FIRST, *quorate.__all__)}
    errors = [one for one in public.values() if inspect.isclass(one) and issubclass(one, Exception)]
    parts = []
    for name, one in public.items():
        if inspect.isfunction(one):
            parts += [f"## {name}", _format_signature(name, one), _docstring(one)]
        elif inspect.isclass(one) and one not in errors:
            parts += [f"## {name}", _docstring(one), *_describe_members(one)]
    parts.append("## Exceptions")
    for error in errors:
        parts += [f"### {error.__name__}", f"Inherits from `{error.__bases__[0].__name__}`.", _docstring(error)]
        parts += _describe_members(error)
    return document("Python reference", _INTRODUCTION, *parts)


def _docstring(one: Any) -> str:
    return inspect.cleandoc(one.__doc__ or "")


def _describe_members(kind: type) -> Iterator[str]:
    if kind is quorate.Ring:  # Its methods are for nodes.
        return
    for owner in [kind, *(base for base in kind.__bases__ if base.__name__.startswith("_"))]:
        for name, text in _documented_attributes(owner):
            yield f"### {kind.__name__}.{name}\n\n{text}"
        for name, member in sorted(vars(owner).items()):
            if not name.startswith("_") and (inspect.isfunction(member) or isinstance(member, property)):
                yield f"### {kind.__name__}.{name}"
                yield "" if isinstance(member, property) else _format_signature(name, member)
                yield _docstring(member)


def _documented_attributes(kind: type) -> Iterator[tuple[str, str]]:
    """Yield the public attributes whose assignment is followed by a docstring, which Python does not keep."""
    for node in ast.walk(ast.parse(inspect.getsource(kind))):
        for first, second in pairwise(node.body if isinstance(node, ast.ClassDef | ast.FunctionDef) else ()):
            name = re.match(r"(?:self\.)?([a-z]\w*)(:| =)", ast.unparse(first))
            if name and isinstance(second, ast.Expr) and isinstance(second.value, ast.Constant):
                yield name[1], inspect.cleandoc(str(second.value.value))


def _format_signature(name: str, function: Any) -> str:
    signature = inspect.signature(function, annotation_format=Format.STRING)
    parts = []
    for one in signature.parameters.values():
        if one.kind is one.KEYWORD_ONLY and not any(part.startswith("*") for part in parts):
            parts.append("*")
        default = "" if one.default is one.empty else f" = {'...' if one.default is ... else repr(one.default)}"
        if one.name != "self":
            parts.append(f"{one.replace(annotation=one.empty, default=one.empty)}: {one.annotation}{default}")
    parameters = ", ".join(parts)
    if len(parameters) > 80:
        parameters = "".join(f"\n    {part}," for part in parts) + "\n"
    return f"```python\ndef {name}({parameters}) -> {signature.return_annotation}\n```"
