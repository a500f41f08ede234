"""Lets a member check that a candidate owns its id, and that it connects from the right address.

The id is derived from a public key, and the candidate signs the TLS channel (`tls.channel_of`). So a third party that
knows the cluster secret cannot relay the proof, pose as the candidate, and receive the membership key.

A member that has lost its disk rejoins as a candidate, and asks for its old identity. It must connect from its old
address. Nothing else distinguishes it from another process that knows the cluster secret and the name of a member that
is down. Anyone who can take over that address passes, so peer ports belong on a trusted network.
"""

import asyncio
import ipaddress
import socket
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from msgspec.structs import replace

from quorate.base.plain_text import quote_shell_word
from quorate.metadata.contents import decode_ring_value, ring_votes, without_secrets
from quorate.metadata.messages import CandidacyReply
from quorate.net.address import split_address

_SIGNATURE_PREFIX: Final = b"quorate candidate "
_PUBLIC_KEY_DIGITS: Final = 64


def public_key(private: str) -> str:
    """Return the public key for `private`. Both are 64 hexadecimal digits."""
    return Ed25519PrivateKey.from_private_bytes(bytes.fromhex(private)).public_key().public_bytes_raw().hex()


def proof_of(private: str, channel: bytes) -> str:
    """Return the public key and the signature that prove possession of `private` on the connection `channel`."""
    signature = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(private)).sign(_SIGNATURE_PREFIX + channel)
    return public_key(private) + signature.hex()


def proven_key(proof: str, channel: bytes) -> str:
    """Return the public key in `proof` if its signature is valid for the connection `channel`, or else ""."""
    public = proof[:_PUBLIC_KEY_DIGITS]
    try:
        signature = bytes.fromhex(proof[_PUBLIC_KEY_DIGITS:])
        Ed25519PublicKey.from_public_bytes(bytes.fromhex(public)).verify(signature, _SIGNATURE_PREFIX + channel)
    except ValueError, InvalidSignature:
        return ""
    return public


async def check_identity_reply(reply: CandidacyReply, remote: str) -> CandidacyReply:
    """Return `reply`, which grants a member's identity, if the candidate's address `remote` belongs to that member.

    Otherwise return a reply that withholds the identity and tells the operator what to do.
    """
    metadata = decode_ring_value(reply.ring)
    member = next(member for member in metadata.ring.members if member.id == reply.returns_as)
    host, port = split_address(member.peer_address)
    asking = split_address(remote)[0]
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        found = []
    if any(_is_same_address(asking, str(address[0])) for *_, address in found):
        return reply
    name = quote_shell_word(member.name)
    steps = f"`quorate replace {name} --by NAME --stopped`"
    if ring_votes(metadata).blocks_majority([member.number]):
        steps = f"`quorate force --lost {name}` and `quorate join NAME`"
    text = (
        f"{member.name} is a member at {member.peer_address}, and this node connects from {asking}. Start it there, or"
        " start it with --cluster FILE, a copy of a running member's cluster.json. To use another machine instead,"
        f" start a new node there with another --name, and run {steps}"
    )
    return replace(reply, ring=without_secrets(reply.ring), returns_as="", waits_for=text)


def _is_same_address(asking: str, address: str) -> bool:
    """True if the addresses are equal, or are both loopback addresses. A host's name may resolve to one loopback
    address while its connections come from another."""
    one, other = ipaddress.ip_address(asking.partition("%")[0]), ipaddress.ip_address(address.partition("%")[0])
    return one == other or (one.is_loopback and other.is_loopback)
