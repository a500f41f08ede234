"""Names the option that overrides a node's refusal. A node's own text names none, because every interface shows it."""

from typing import Final

from quorate.base.errors import QuorateError
from quorate.base.reply_codes import ReplyCode, code_of, split_code

_ADVICE: Final[dict[ReplyCode | None, str]] = {
    ReplyCode.WRITES_AT_RISK: "If they are stopped, add --force",
    ReplyCode.STILL_RUNNING: "To continue anyway, add --even-if-running",
}


def with_option_advice(error: QuorateError) -> str:
    advice = _ADVICE.get(code_of(error))
    return f"{split_code(str(error))[0]}. {advice}" if advice else str(error)
