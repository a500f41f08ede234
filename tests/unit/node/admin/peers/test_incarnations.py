"""When two stores connect, each decides whether it was restored, and whether the other belongs to a cloned cluster."""

import msgspec
import pytest

from quorate.base.errors import PeerError
from quorate.dynamo.versions.actor import EPOCH_ADOPTED_MAX
from quorate.node.admin.peers.incarnations import (
    AGE_SLACK_MS,
    COEXISTENCE_MS,
    CONTACTS_MAX,
    PEER_INCARNATIONS_MAX,
    Contact,
    Greeting,
    OwnHistory,
    Verdict,
    check_greeting,
    decode_greeting,
    encode_greeting,
)

HOUR_MS = 3_600_000
N2_HISTORY = OwnHistory(2, [100, 200, 300], HOUR_MS, {}, connected=True)
"""The history of the store under test: n2 has been in its third incarnation for an hour."""


def verdict_on_greeting(
    greeting: Greeting, own: OwnHistory = N2_HISTORY, incarnation: int = 10, sent: int = 0
) -> Verdict:
    """Return n2's verdict on a greeting from n1."""
    return check_greeting(own, 1, incarnation, greeting, sent)


def own_history_with(**changes: object) -> OwnHistory:
    return msgspec.structs.replace(N2_HISTORY, **changes)


@pytest.mark.parametrize("met", [[], [300], [200, 300], [100], [40, 50, 100]])
def test_a_store_is_up_to_date_if_peers_know_no_later_incarnation(met: list[int]) -> None:
    """Incarnations before the oldest remembered one were dropped on purpose, and prove nothing."""
    assert verdict_on_greeting(Greeting(0, {}, met)) is Verdict.CONSISTENT


@pytest.mark.parametrize("met", [[250], [200, 250, 300], [150, 300]])
def test_a_store_that_has_forgotten_an_incarnation_is_detected_as_restored(met: list[int]) -> None:
    assert verdict_on_greeting(Greeting(0, {}, met)) is Verdict.SET_BACK


@pytest.mark.parametrize(
    ("met", "lasted_ms", "expected"),
    [
        ([100, 200], HOUR_MS, Verdict.CONSISTENT),
        ([100, 200], HOUR_MS + AGE_SLACK_MS, Verdict.CONSISTENT),
        ([100, 200], 2 * HOUR_MS, Verdict.SET_BACK),
        ([200, 300], 2 * HOUR_MS, Verdict.CONSISTENT),
        ([100], 2 * HOUR_MS, Verdict.CONSISTENT),
    ],
    ids=["as long", "noted a little late", "longer", "the present one", "an earlier one"],
)
def test_a_store_is_detected_as_restored_if_a_peer_saw_its_incarnation_run_longer(
    met: list[int], lasted_ms: int, expected: Verdict
) -> None:
    """The snapshot was taken while the store was running, so no incarnation is missing, but the last looks shorter."""
    own = own_history_with(former_age_ms=HOUR_MS)
    assert verdict_on_greeting(Greeting(0, {}, met, lasted_ms), own) is expected
    assert verdict_on_greeting(Greeting(0, {}, met, lasted_ms)) is Verdict.CONSISTENT, (
        "the disk does not know how long it was"
    )


def test_a_new_store_is_not_treated_as_restored() -> None:
    assert verdict_on_greeting(Greeting(0, {}, [50, 300]), own_history_with(incarnations=[400])) is Verdict.CONSISTENT


def test_a_node_detects_a_resumed_snapshot_from_its_peers_frame_count() -> None:
    received = Greeting(0, {2: Contact(300, frames=1_000)}, [300])
    assert verdict_on_greeting(received, sent=1_000) is Verdict.CONSISTENT, "all of them arrived"
    assert verdict_on_greeting(received, sent=5_000) is Verdict.CONSISTENT, "some were lost"
    assert verdict_on_greeting(received, sent=999) is Verdict.RESUMED
    of_another_incarnation = Greeting(0, {2: Contact(200, frames=1_000)}, [200])
    assert verdict_on_greeting(of_another_incarnation, sent=0) is Verdict.CONSISTENT


def test_a_peer_that_knows_a_later_incarnation_indicates_a_clone_or_a_resumed_snapshot() -> None:
    visited = Greeting(0, {}, [300, 400])
    assert verdict_on_greeting(visited) is Verdict.COPY_EXISTS
    assert verdict_on_greeting(visited, own_history_with(connected=False)) is Verdict.RESUMED


# --- copies of the cluster ---

HISTORY_WITH_N3 = own_history_with(contacts={3: Contact(30, since_ms=HOUR_MS)})
"""Like `N2_HISTORY`, but n3 has also been connected to this store for an hour."""


@pytest.mark.parametrize(
    ("contacts", "expected"),
    [
        ({3: Contact(30, since_ms=HOUR_MS)}, Verdict.CONSISTENT),
        ({3: Contact(31, since_ms=HOUR_MS)}, Verdict.OTHER_CLUSTER),
        ({3: Contact(31, since_ms=COEXISTENCE_MS)}, Verdict.CONSISTENT),
        ({3: Contact(31, since_ms=2 * HOUR_MS, last_ms=HOUR_MS)}, Verdict.CONSISTENT),
        ({3: Contact(31)}, Verdict.CONSISTENT),
        ({2: Contact(299, since_ms=HOUR_MS)}, Verdict.OTHER_CLUSTER),
        ({3: Contact(31, since_ms=HOUR_MS, disk=31)}, Verdict.CONSISTENT),
        ({4: Contact(40, since_ms=HOUR_MS)}, Verdict.CONSISTENT),
    ],
    ids=["the same", "another store beside it", "a restart just now", "an earlier one", "of former days", "of ours",
         "an empty disk that got its name", "a stranger"],
)  # fmt: skip
def test_a_second_store_with_the_same_member_identity_is_treated_as_a_cloned_cluster(
    contacts: dict[int, Contact], expected: Verdict
) -> None:
    assert verdict_on_greeting(Greeting(HOUR_MS, contacts), HISTORY_WITH_N3) is expected


def test_a_running_clone_is_not_mistaken_for_a_restarted_node() -> None:
    """n1 is stopped for maintenance, and a copy of it that has been running elsewhere connects."""
    original = own_history_with(contacts={1: Contact(9, since_ms=HOUR_MS, last_ms=60_000)})
    assert verdict_on_greeting(Greeting(30_000, {}), original) is Verdict.CONSISTENT, (
        "begun after the original was gone"
    )
    assert verdict_on_greeting(Greeting(HOUR_MS, {}), original) is Verdict.OTHER_CLUSTER


def test_a_known_peer_is_not_mistaken_for_a_cloned_cluster() -> None:
    polluted = Greeting(HOUR_MS, {3: Contact(31, since_ms=HOUR_MS), 2: Contact(299, since_ms=HOUR_MS)}, [299])
    assert verdict_on_greeting(polluted, HISTORY_WITH_N3) is Verdict.OTHER_CLUSTER
    acquainted = own_history_with(contacts={**HISTORY_WITH_N3.contacts, 1: Contact(10, since_ms=HOUR_MS)})
    assert verdict_on_greeting(polluted, acquainted) is Verdict.SET_BACK


# --- on the wire ---


def test_the_size_of_a_peer_greeting_is_bounded() -> None:
    contacts = {2**16 - 1 - number: Contact(2**48 - 1, 2**40, 2**47, 2**47) for number in range(CONTACTS_MAX)}
    greeting = Greeting(2**47, contacts, [EPOCH_ADOPTED_MAX] * PEER_INCARNATIONS_MAX)
    encoded = encode_greeting(greeting)
    assert len(encoded) < 3_500, "it fits in a frame of the handshake"
    assert decode_greeting(encoded) == greeting
    assert decode_greeting(encode_greeting(Greeting(0, {}, [7, EPOCH_ADOPTED_MAX + 1]))).met == [7]
    assert decode_greeting(b"") == Greeting(0, {}), "a peer of an earlier release says nothing"


@pytest.mark.parametrize(
    "greeting",
    [
        Greeting(-1, {}),
        Greeting(0, {1: Contact(1, 0, 2**60)}),
        Greeting(0, {number: Contact(1) for number in range(CONTACTS_MAX + 1)}),
        Greeting(0, {}, [1] * (PEER_INCARNATIONS_MAX + 1)),
    ],
)
def test_a_greeting_with_values_out_of_range_is_refused(greeting: Greeting) -> None:
    with pytest.raises(PeerError, match="invalid greeting"):
        decode_greeting(encode_greeting(greeting))


def test_a_malformed_greeting_is_refused() -> None:
    with pytest.raises(PeerError, match="invalid greeting"):
        decode_greeting(b"\xc1")
