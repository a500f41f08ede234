"""Names the option that overrides a node's refusal. A node's own text names none, because every interface shows it."""

from typing import Final

from quorate.base.errors import QuorateError
from quorate.base.plain_text import quote_shell_word
from quorate.base.reply_codes import ReplyCode, code_of, split_code
from quorate.interface.reports.documents import ForceCost, PlanDocument

_ADVICE: Final[dict[ReplyCode | None, str]] = {
    ReplyCode.WRITES_AT_RISK: "If they are stopped, add --force",
    ReplyCode.STILL_RUNNING: "To continue anyway, add --even-if-running",
}


def with_option_advice(error: QuorateError) -> str:
    advice = _ADVICE.get(code_of(error))
    return f"{split_code(str(error))[0]}. {advice}" if advice else str(error)


def advice_on_options(preview: PlanDocument | ForceCost) -> list[str]:
    """Return a clause for each of the options that a preview offers."""
    deletions = " ".join(f"--delete-bucket={quote_shell_word(name)}" for name in preview.delete_buckets)
    advice = {
        "stopped": "if the node will not come back, add --stopped, which gives up the writes that only it holds",
        "delete_buckets": f"to delete the keys, add `{deletions}`, and then restore a backup",
        "accept_partial_transactions": "to keep the keys as they are, add `--accept-partial-transactions`",
    }
    return [text for name, text in advice.items() if name in preview.options]
