"""Access keys, with which users sign requests to the DynamoDB API.

To check a signature, a node needs the signing secret, but nodes store only hashes of passwords. So an access key is
derived from each stored hash. The access key is valid as long as that password is, and reveals nothing about it.

Backups contain the hashes. To keep a backup from revealing access keys, they also depend on the cluster's membership
key (`metadata.secrets`), which backups lack. Rotating the cluster's secrets therefore replaces all access keys.
"""

import hmac
from base64 import b32encode
from typing import NamedTuple

from quorate.metadata.secrets import ClusterSecret
from quorate.metadata.users import PasswordHash


class AccessKey(NamedTuple):
    id: str
    secret: str


def access_key(password: PasswordHash, cluster: ClusterSecret) -> AccessKey:
    def derived(purpose: bytes) -> str:
        message = purpose + password.salt + password.digest
        return b32encode(hmac.digest(cluster.membership_key.encode(), message, "sha256")).decode()

    return AccessKey("QK" + derived(b"access key id")[:18], derived(b"secret access key")[:40])
