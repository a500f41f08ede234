"""Lets a candidate prove that it owns its id, with a signature that is valid on one connection only.

The id is derived from a public key, and the candidate signs the TLS channel (`tls.channel_of`). So a third party that
knows the cluster secret cannot relay the proof, pose as the candidate, and receive the membership key.
"""

from __future__ import annotations

from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

_PURPOSE: Final = b"quorate candidate "
_PUBLIC_DIGITS: Final = 64


def public_key(private: str) -> str:
    """Return the public key for `private`. Both are 64 hexadecimal digits."""
    return Ed25519PrivateKey.from_private_bytes(bytes.fromhex(private)).public_key().public_bytes_raw().hex()


def proof_of(private: str, channel: bytes) -> str:
    """Return the public key and the signature that prove possession of `private` on the connection `channel`."""
    signature = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(private)).sign(_PURPOSE + channel)
    return public_key(private) + signature.hex()


def proven_key(proof: str, channel: bytes) -> str:
    """Return the public key in `proof` if its signature is valid for the connection `channel`, or else ""."""
    public = proof[:_PUBLIC_DIGITS]
    try:
        signature = bytes.fromhex(proof[_PUBLIC_DIGITS:])
        Ed25519PublicKey.from_public_bytes(bytes.fromhex(public)).verify(signature, _PURPOSE + channel)
    except (ValueError, InvalidSignature):
        return ""
    return public
