"""How a candidate proves that its id is its own: by a signature that counts on one connection only.

The id follows from a public key (`node.membership.secrets.id_of_key`), whose private key never leaves the candidate.
What it signs is the name of the connection (`tls.channel_of`). So somebody in between who knows the cluster secret can
pose as a member to the candidate, but not as the candidate to a member, which would send it the key that members have.
"""

from __future__ import annotations

from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

_PURPOSE: Final = b"quorate candidate "
_PUBLIC_DIGITS: Final = 64


def public_key(private: str) -> str:
    """That of the private key `private`; both are 64 hexadecimal digits."""
    return Ed25519PrivateKey.from_private_bytes(bytes.fromhex(private)).public_key().public_bytes_raw().hex()


def proof_of(private: str, channel: bytes) -> str:
    """What the owner of `private` sends over the connection `channel`."""
    signature = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(private)).sign(_PURPOSE + channel)
    return public_key(private) + signature.hex()


def proven_key(proof: str, channel: bytes) -> str:
    """The public key whose owner has sent `proof` over the connection `channel`; empty if it proves nothing."""
    public = proof[:_PUBLIC_DIGITS]
    try:
        signature = bytes.fromhex(proof[_PUBLIC_DIGITS:])
        Ed25519PublicKey.from_public_bytes(bytes.fromhex(public)).verify(signature, _PURPOSE + channel)
    except (ValueError, InvalidSignature):
        return ""
    return public
