"""The codes that clients get with an error, so that no program branches on its wording.

A Redis error ends with `; code=WORD`, an HTTP problem has the field `code`, and Python's exceptions have the attribute
`code`. Within the cluster, a failure carries the `base.failure.Code` of the same name.
"""

import re
from enum import StrEnum
from typing import Final

from quorate.base.errors import QuorateError
from quorate.base.failure import Code

VALUE_TOO_LARGE_ADVICE: Final = "Split the value, or raise the setting value_bytes_max"
_CODE_PATTERN: Final = re.compile(r"; code=([a-z-]+)(?=$|; taken=)")


class ReplyCode(StrEnum):
    """The word for each cause that a client may branch on. The words never change."""

    SIBLING_LIMIT = "sibling-limit"
    VALUE_TOO_LARGE = "value-too-large"
    COLLECTION_TOO_LARGE = "collection-too-large"
    READ_TOO_LARGE = "read-too-large"
    COLLECTION_REPLACED = "collection-replaced"
    CONTEXT_OUTDATED = "context-outdated"
    CURSOR_TOO_OLD = "cursor-too-old"
    UNTRACEABLE = "untraceable"
    NO_COPY_STORED = "no-copy-stored"
    PLAN_IN_PROGRESS = "plan-in-progress"
    MAY_BE_CUT_OFF = "may-be-cut-off"
    RESTORING = "restoring"
    WRITES_AT_RISK = "writes-at-risk"
    STILL_RUNNING = "still-running"
    PREVIEW_OUTDATED = "preview-outdated"
    NEEDS_CONSENSUS = "needs-consensus"
    NOT_ADMIN = "not-admin"
    NOT_AN_INTEGER = "not-an-integer"
    NOT_A_FLOAT = "not-a-float"
    UNKNOWN_COMMAND = "unknown-command"
    GROUP_EXISTS = "group-exists"


_BY_FAILURE_CODE: Final = {Code[one.name]: one for one in ReplyCode if one.name in Code.__members__}
_BY_REDIS_PHRASE: Final = {
    "value is not an integer": ReplyCode.NOT_AN_INTEGER,
    "value is not a valid float": ReplyCode.NOT_A_FLOAT,
    "value is not a float": ReplyCode.NOT_A_FLOAT,
    "unknown command": ReplyCode.UNKNOWN_COMMAND,
    "Consumer Group name already exists": ReplyCode.GROUP_EXISTS,
}
"""Errors whose text Redis defines. Its clients compare that text, so the reply cannot carry a code."""


def describe_large_value(bytes_max: int, size: int) -> str:
    """Return the message of a `VALUE_TOO_LARGE` reply."""
    return f"a value has at most {bytes_max} bytes; this one has {size}. {VALUE_TOO_LARGE_ADVICE}"


def word_of(code: Code | None) -> str:
    """Return the word that clients get for `code`, or nothing if it is internal."""
    return "" if code is None else _BY_FAILURE_CODE.get(code, "")


def word_in(message: str) -> str:
    """Return the word for an error whose text Redis defines, or nothing."""
    return next((code for phrase, code in _BY_REDIS_PHRASE.items() if phrase in message), "")


def split_code(reply: str) -> tuple[str, str]:
    """Split the text of a Redis error into its message and the word of its code, which may be empty."""
    if found := _CODE_PATTERN.search(reply):
        return reply[: found.start()] + reply[found.end() :], found[1]
    return reply, word_in(reply)


def code_of(error: BaseException) -> ReplyCode | None:
    """Return the code of one of our exceptions or a Redis library's, if this version knows it."""
    word = error.code if isinstance(error, QuorateError) and error.code else split_code(str(error))[1]
    return next((code for code in ReplyCode if code == word), None)
