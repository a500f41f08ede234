"""How many requests candidates send, and that these still reach every node in time."""

from collections import Counter

import pytest

from quorate.node.admin.plans.candidates import CANDIDATE_EXPIRY_MS
from quorate.server.cluster.candidacy_rounds import CandidacyRounds


def make_addresses(count: int) -> list[str]:
    return [f"h:{7601 + index}" for index in range(count)]


def test_waiting_founders_send_two_requests_a_round_and_spread_them_evenly() -> None:
    founder, *others = peers = make_addresses(24)
    received: Counter[tuple[int, str]] = Counter()
    for own in others:
        rounds = CandidacyRounds(own)
        reached = {own}
        for now_s in range(22):
            chosen = rounds.choose_founders([one for one in peers if one != own], [founder], now_s)
            assert len(chosen) == 2 and founder in chosen
            for address in chosen:
                rounds.on_request_ended(address, now_s, now_s + 0.01)
                reached.add(address)
                received[now_s, address] += address != founder
        assert reached == set(peers)
    assert max(received.values()) == 1


@pytest.mark.parametrize("count", [1, 3, 24, 48, 192])
def test_no_member_forgets_a_joining_node_even_if_one_request_is_lost(count: int) -> None:
    members = make_addresses(count)
    rounds = CandidacyRounds("new:7601")
    asked_s = dict.fromkeys(members, 0)
    for now_s in range(30):
        chosen = rounds.choose_members(members, [], now_s)
        assert len(chosen) <= max(3, count / 4)
        for address in chosen:
            rounds.on_request_ended(address, now_s, now_s + 0.01)
            asked_s[address] = now_s
        assert 2 * (now_s + 1 - min(asked_s.values())) < CANDIDATE_EXPIRY_MS / 1000


def test_a_slow_node_gets_one_request_at_a_time_and_then_a_pause() -> None:
    slow = make_addresses(1)
    rounds = CandidacyRounds("new:7601")
    assert rounds.choose_founders(slow, slow, 0) == slow
    rounds.end_backoff()
    assert rounds.choose_founders(slow, slow, 3) == []
    rounds.on_request_ended(slow[0], 0, 4)
    assert rounds.choose_founders(slow, slow, 6) == []
    assert rounds.choose_founders(slow, slow, 10) == slow
