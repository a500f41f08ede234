"""Access keys, with which users sign requests to DynamoDB's API.

A signature can only be checked with its secret, and nodes store only hashes of passwords. So each stored hash yields
one access key. The key is valid as long as its password, and is replaced in the same two steps. It reveals nothing
about the password, and cannot be guessed from it: the hash has a random salt.

Rejected: the password as the secret. Nodes would have to store it, and one captured request would allow fast guessing.
"""

from __future__ import annotations

import hmac
from base64 import b32encode
from typing import NamedTuple

from quorate.core.users import PasswordHash


class AccessKey(NamedTuple):
    id: str
    secret: str


def access_key(password: PasswordHash) -> AccessKey:
    def derived(purpose: bytes) -> str:
        return b32encode(hmac.digest(password.salt + password.digest, purpose, "sha256")).decode()

    return AccessKey("QK" + derived(b"access key id")[:18], derived(b"secret access key")[:40])
