"""The inputs from which an access key is derived."""

from quorate.metadata.access_keys import access_key
from quorate.metadata.secrets import ClusterSecret
from tests.support.protocols.user_examples import make_password_hash


def test_an_access_key_is_derived_from_both_the_password_hash_and_the_membership_key() -> None:
    cluster, other = ClusterSecret("secret", "aa" * 32), ClusterSecret("secret", "bb" * 32)
    first, second = make_password_hash(salt=1), make_password_hash(salt=2)
    keys = [access_key(first, cluster), access_key(first, other), access_key(second, cluster)]
    assert len({part for key in keys for part in key}) == 6
    assert access_key(first, cluster) == keys[0]
