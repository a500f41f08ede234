"""The cluster's secrets: how a ring stores them, which nodes receive them, and which ones a member uses."""

import msgspec
import pytest

from quorate.base.errors import PeerError, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.transition import staged
from quorate.metadata.contents import (
    ClusterMetadata,
    as_detached_cluster,
    decode_ring_value,
    encode_metadata,
    without_secrets,
)
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.create import create_ring
from quorate.metadata.secrets import ClusterSecret, node_id_of_key
from quorate.net.handshake import Credentials
from quorate.server.cluster.ring_followers import SecretsInUse, credentials_of
from tests.support.protocols.peer_cluster import CLUSTER_ID, make_member

OLD, NEW = ClusterSecret("an old secret of the cluster", "0a" * 32), ClusterSecret("0b" * 32, "0c" * 32)


def ring_with_secrets(*secrets: ClusterSecret) -> RingValue:
    ring = staged(create_ring(CLUSTER_ID, [make_member(1), make_member(2)], 8, 1))
    return encode_metadata(ClusterMetadata(ring, BucketTable(), secrets=list(secrets)).at_level(FEATURE_LEVEL_MAX), 0)


def test_a_non_member_gets_a_ring_without_secrets() -> None:
    whole = ring_with_secrets(OLD, NEW)
    told = without_secrets(whole)
    assert decode_ring_value(told) == msgspec.structs.replace(decode_ring_value(whole), secrets=[])
    assert OLD.secret.encode() not in told.body and NEW.membership_key.encode() not in told.body
    assert without_secrets(told) is told


def test_a_logged_ring_contains_no_secrets() -> None:
    text = repr(decode_ring_value(ring_with_secrets(OLD, NEW)))
    assert OLD.secret not in text and NEW.membership_key not in text and "ClusterSecret" in text


def test_a_ring_holds_at_most_two_secrets() -> None:
    with pytest.raises(PeerError, match="cannot read"):
        decode_ring_value(ring_with_secrets(OLD, NEW, OLD))


def test_detached_clones_of_a_cluster_derive_different_secrets_from_the_old_ones() -> None:
    copies = [decode_ring_value(as_detached_cluster(ring_with_secrets(OLD), "e" * 32, {})).secrets for _ in range(2)]
    elsewhere = decode_ring_value(as_detached_cluster(ring_with_secrets(OLD), "f" * 32, {})).secrets
    assert copies[0] == copies[1] != elsewhere
    assert {OLD.secret, OLD.membership_key}.isdisjoint({copies[0][0].secret, copies[0][0].membership_key})


def test_a_node_id_is_derived_from_its_key() -> None:
    assert node_id_of_key("a") == node_id_of_key("a") != node_id_of_key("b")
    assert len(node_id_of_key("a")) == 32


@pytest.mark.parametrize("source", ["QUORATE_SECRET in the environment", "`secret` in the file of --config"])
def test_a_member_prefers_the_secrets_of_its_ring_to_its_configured_one(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    monkeypatch.delenv("QUORATE_SECRET", raising=False)
    if source.startswith("QUORATE_SECRET"):
        monkeypatch.setenv("QUORATE_SECRET", OLD.secret)
    used: list[Credentials] = []
    in_use = SecretsInUse(OLD.secret, "/srv/my node", used.append)
    in_use.on_ring(ring_with_secrets(OLD))
    in_use.on_ring(ring_with_secrets(OLD))
    assert used == [credentials_of([OLD])] and caplog.messages == []
    in_use.on_ring(ring_with_secrets(OLD, NEW))
    assert used[-1].secrets == (OLD.secret.encode(), bytes.fromhex(NEW.secret)) and caplog.messages == []
    in_use.on_ring(ring_with_secrets(NEW))
    assert used[-1] == Credentials((bytes.fromhex(NEW.secret),), (bytes.fromhex(NEW.membership_key),))
    (warning,) = caplog.messages
    assert warning.startswith(source) and "`quorate secret show --data '/srv/my node'`" in warning


def test_a_node_does_not_start_from_a_ring_without_secrets() -> None:
    with pytest.raises(StartupError, match="no secrets"):
        credentials_of([])
