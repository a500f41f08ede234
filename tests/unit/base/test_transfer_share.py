"""Transfers get their share of a node's time, and all of it when nothing competes."""

import pytest

from quorate.base.admission.transfers import DISK_REST_MS, STEP_COUNTED_MAX_MS, TransferShare

pytestmark = pytest.mark.cheap_cases


def busy_percentage(share: TransferShare, step_ms: float, percent: int) -> float:
    """The percentage of ten seconds in which steps run."""
    now_ms = worked_ms = 0.0
    while now_ms < 10_000:
        share.on_step(now_ms, now_ms + step_ms, 0, percent)
        now_ms, worked_ms = now_ms + step_ms, worked_ms + step_ms
        now_ms += share.rest_ms(now_ms)
    return 100 * worked_ms / now_ms


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("step_ms", [0.1, 1.0, 3.0])
@pytest.mark.parametrize("percent", [5, 40, 90, 100])
def test_transfers_are_limited_to_their_share_only_while_there_are_clients(step_ms: float, percent: int) -> None:
    assert busy_percentage(TransferShare(), step_ms, percent) == pytest.approx(100)
    share = TransferShare()
    share.has_clients = True
    assert busy_percentage(share, step_ms, percent) == pytest.approx(percent, rel=0.02)


def test_a_transfer_does_not_back_off_for_long_after_its_node_was_paused() -> None:
    share = TransferShare()
    share.has_clients = True
    share.on_step(0, 60_000, 0, 5)
    assert share.rest_ms(60_000) <= 20 * STEP_COUNTED_MAX_MS


def test_transfers_slow_down_while_the_disk_has_a_write_backlog() -> None:
    share = TransferShare()
    share.disk_is_behind = True
    assert busy_percentage(share, 1.0, 100) == pytest.approx(100 / (1 + DISK_REST_MS), rel=0.02)
