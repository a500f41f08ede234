"""Refuses or rewrites scripts that would crash Lua 5.1, or take it quadratic time to compile."""

import re
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.limits import KIB, MIB, SCRIPTS_BYTES_MAX

_BRANCH_PATTERNS: Final = [
    re.compile(rb"%b\b(?<!\w%b)" % (word, word)) for word in (b"and", b"or", b"elseif", b"break")
]
"""Patterns for Lua's branching keywords, as whole words. Putting the lookbehind last makes the search many times
faster."""
_BRANCHES_MAX: Final = 8_000
"""The limit on `and`, `or`, `elseif` and `break` in a script. Lua takes quadratic time to compile a chain of them."""
_COMMENT_OR_STRING: Final = re.compile(
    rb"""--\[(=*+)\[.*?\]\1\]|--[^\r\n]*+|\[(=*+)\[.*?\]\2\]|"(?:[^"\\]++|\\.)*+"|'(?:[^'\\]++|\\.)*+'""", re.DOTALL
)
_VARARG_FUNCTION: Final = re.compile(rb"function\b(?<!\wfunction)([^(]*+)\(([^.)]*+)\.")
"""Captures a vararg function's name, and its parameters before the `...`."""
_NAMED_PARAMETERS_MAX: Final = 3
"""The most named parameters that a vararg function can safely have. Lua's stack has that many spare slots."""
_REWRITTEN_BYTES_MAX: Final = 256 * KIB
_BLOCK_OR_VARARG: Final = re.compile(rb"\bfunction\b([^(]*+)\(([^)]*+)\)|\b(?:do|if|end)\b|\.\.\.")
_SELECT_ALIAS: Final = b"select_of_the_sandbox"
"""An alias of Lua's `select` for rewritten code, because the script may redefine `select` itself."""


def check_size(body: bytes) -> None:
    if len(body) > SCRIPTS_BYTES_MAX:
        raise CallerError(f"a script can have at most {SCRIPTS_BYTES_MAX // MIB} MiB; shorten it")


def validate_script(body: bytes) -> bytes:
    """Check a script's size and form, and return it without its shebang. Raises `CallerError`."""
    check_size(body)
    if body.startswith(b"\x1b"):
        raise CallerError("compiled Lua is not supported; send the script's source text")
    branches = chain.from_iterable(word.finditer(body) for word in _BRANCH_PATTERNS)
    if len(body) > _BRANCHES_MAX and next(islice(branches, _BRANCHES_MAX, None), None):
        raise CallerError(
            f"a script can contain at most {_BRANCHES_MAX} occurrences of and, or, elseif and break; split it"
        )
    if body.startswith(b"#!"):  # Keep the line break, so that errors have the right line numbers.
        return b"\n" + body.partition(b"\n")[2]
    return body


def with_safe_functions(text: bytes) -> bytes:
    """Rewrite the functions in valid Lua `text` that could overflow the stack. Raises `CallerError`.

    Lua fills in the missing arguments of a vararg function without making room for them (CVE-2014-5461). So a function
    with many named parameters is rewritten to read them from its `...`. Line numbers are preserved.
    """
    if b"..." not in text:
        return text
    functions = _VARARG_FUNCTION.finditer(_COMMENT_OR_STRING.sub(b" ", text))
    if not any(_may_overflow_stack(*function.groups()) for function in functions):
        return text
    if len(text) > _REWRITTEN_BYTES_MAX:
        raise CallerError(
            f"in a script of over {_REWRITTEN_BYTES_MAX // KIB} KiB, a function that takes `...` has at most "
            f"{_NAMED_PARAMETERS_MAX} named parameters; read the others in its body, as in `local a, b = ...`"
        )
    parts, copied = [b"local %b = select; " % _SELECT_ALIAS], 0
    for (begin, end), replacement in _find_edits(text):
        parts += [text[copied:begin], replacement, b"\n" * text.count(b"\n", begin, end)]
        copied = end
    return b"".join([*parts, text[copied:]])


def _may_overflow_stack(name: bytes, parameters: bytes) -> bool:
    return parameters.count(b",") + name.count(b":") > _NAMED_PARAMETERS_MAX  # A method also has `self`.


def _find_edits(text: bytes) -> Iterator[tuple[tuple[int, int], bytes]]:
    """Yield the spans of `text` to replace, in order, each with its replacement."""
    code = _COMMENT_OR_STRING.sub(lambda found: b" " * len(found[0]), text)
    varargs = [b"..."]  # For each open block, the expression that replaces `...` inside it.
    for token in _BLOCK_OR_VARARG.finditer(code):
        name, parameters = token.groups()
        if token[0] == b"...":
            yield token.span(), b" " + varargs[-1]
        elif token[0] == b"end":
            varargs.pop()
        elif parameters is None:
            varargs.append(varargs[-1])
        elif b"..." in parameters and _may_overflow_stack(name, parameters):
            names = b"".join(parameters.split()).removesuffix(b",...")
            rest = b"%b(%d, ...)" % (_SELECT_ALIAS, parameters.count(b",") + 1)
            varargs.append(rest)
            # Lua 5.1 also offers the further arguments as the table `arg`.
            header = b"...) local %b = ...; local arg = {n = %b('#', %b), %b};" % (names, _SELECT_ALIAS, rest, rest)
            yield (token.start(2), token.end()), header
        else:
            varargs.append(b"...")
