"""Access keys, with which users sign requests to the DynamoDB API.

To check a signature, a node needs the signing secret, but nodes store only hashes of passwords. So an access key is
derived from each stored hash. The access key is valid as long as that password is, and reveals nothing about it.

Backups contain the hashes. To keep a backup from revealing access keys, they also depend on the cluster's membership
key (`metadata.secrets`), which backups lack. Rotating the cluster's secrets therefore replaces all access keys.
"""

import hmac
from base64 import b32encode
from typing import Final, NamedTuple

from quorate.metadata.secrets import ClusterSecret
from quorate.metadata.users import PasswordHash

_ID_PREFIX: Final = "QK"


class AccessKey(NamedTuple):
    id: str
    secret: str


def is_quorate_key(key_id: str) -> bool:
    """True if the id has the form that `access_key` gives it, even if that key is no longer valid."""
    return key_id.startswith(_ID_PREFIX)


def access_key(password: PasswordHash, cluster: ClusterSecret) -> AccessKey:
    def derived(purpose: bytes) -> str:
        message = purpose + password.salt + password.digest
        return b32encode(hmac.digest(cluster.membership_key.encode(), message, "sha256")).decode()

    return AccessKey(_ID_PREFIX + derived(b"access key id")[:18], derived(b"secret access key")[:40])
