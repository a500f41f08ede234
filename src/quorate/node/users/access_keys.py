"""Access keys, with which users sign requests to DynamoDB's API.

A signature can only be checked with its secret, and nodes store only hashes of passwords. So each stored hash yields
one access key. The key is valid as long as its password, and is replaced in the same two steps. It reveals nothing
about the password. Backups contain the hashes, so the key also depends on the cluster's membership key, which they
lack. Rotating the cluster secret therefore replaces all access keys.

Rejected: the password as the secret. Nodes would have to store it, and one captured request would allow fast guessing.
"""

from __future__ import annotations

import hmac
from base64 import b32encode
from typing import NamedTuple

from quorate.node.membership.secrets import ClusterSecret
from quorate.node.users.users import PasswordHash


class AccessKey(NamedTuple):
    id: str
    secret: str


def access_key(password: PasswordHash, cluster: ClusterSecret) -> AccessKey:
    def derived(purpose: bytes) -> str:
        message = purpose + password.salt + password.digest
        return b32encode(hmac.digest(cluster.membership_key.encode(), message, "sha256")).decode()

    return AccessKey("QK" + derived(b"access key id")[:18], derived(b"secret access key")[:40])
