"""A failure's code, and not its wording or its pause, decides what a caller does."""

import pytest

from quorate.base.failure import Code, Failure
from quorate.base.limits import CATCH_UP_PAUSE_MS


def test_a_caller_waits_only_for_replicas_that_are_catching_up() -> None:
    catching_up = Failure("unavailable", "", [], 70, code=Code.CATCHING_UP)
    assert catching_up.is_worth_retrying_within(1_000)
    assert not catching_up.is_worth_retrying_within(100)
    assert not Failure("unavailable", "", [], CATCH_UP_PAUSE_MS).is_worth_retrying_within(1_000)


@pytest.mark.parametrize("code", Code)
def test_a_failure_after_some_progress_never_invites_a_repeat(code: Code) -> None:
    step = Failure("unavailable", "", [], 10, code=code)
    whole = step.after("one key was written")
    assert whole.kind == "unknown"
    assert whole.code in (None, Code.UNTRACEABLE, Code.COLLECTION_REPLACED, Code.SIBLING_LIMIT)
    assert whole.is_final == step.is_final
