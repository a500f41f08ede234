"""The keys of encrypted backups, and the two published constructions that use them. Both come from `cryptography`.

- Files are encrypted with Cobblestone-256 (C2SP's chunked encryption): AES-256-GCM in chunks, under a key that is
  derived for each file. It detects changed, reordered and missing chunks.
- `quorate backup` sends the key to each node with HPKE (RFC 9180), so no log or recording of the connection has it.
  A node keeps the key only in memory, while it writes its part. The ring stores only the key of the history.

Rejected: giving nodes only a public key. They could not compare their files with the previous backup's, and anyone with
that key could forge a backup.
"""

import hmac
import importlib.util
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from quorate.base.errors import CallerError, QuorateError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.hpke import Suite

# ruff: noqa: PLC0415 - `cryptography` is slow to import, and versions before 50 lack these modules

KEY_BYTES: Final = 32
_HEADER_BYTES: Final = 56
_CHUNK_BYTES: Final = 16_384
_TAG_BYTES: Final = 16


class NotAuthentic(QuorateError):
    """A ciphertext was changed or truncated, or belongs to another key or context."""


def require_library() -> None:
    if importlib.util.find_spec("cryptography.cobblestone") is None:
        raise CallerError("encrypted backups need a newer package. Install it with: pip install 'cryptography>=50'")


def encrypted_size(size_bytes: int) -> int:
    return _HEADER_BYTES + size_bytes + _TAG_BYTES * (size_bytes // _CHUNK_BYTES + 1)


@dataclass(frozen=True)
class BackupKey:
    secret: bytes = field(repr=False)

    @property
    def id(self) -> str:
        """The public name of this key."""
        return self._derive(b"id")[:8].hex()

    def for_history(self) -> BackupKey:
        """Return the key of a history. The nodes must store it, so it opens no backup."""
        return BackupKey(self._derive(b"history"))

    def pseudonym(self, name: bytes) -> bytes:
        """Return a replacement for `name` that is the same on every node, and reveals nothing without the key."""
        return self._derive(b"name " + name)[:12]

    def encrypt(self, pieces: Iterable[bytes], context: bytes) -> Iterator[bytes]:
        """Yield a ciphertext that decrypts only with the same `context`."""
        from cryptography.cobblestone import Cobblestone256Encryptor

        encryptor = Cobblestone256Encryptor(self._derive(b"files"), context)
        yield from filter(None, map(encryptor.update, pieces))
        yield encryptor.finalize()

    def decrypt(self, pieces: Iterable[bytes], context: bytes) -> Iterator[bytes]:
        """Yield the plaintext. Raises `NotAuthentic`, for a truncated ciphertext only at its end."""
        from cryptography.cobblestone import Cobblestone256Decryptor
        from cryptography.exceptions import InvalidTag

        decryptor = Cobblestone256Decryptor(self._derive(b"files"), context)
        try:
            yield from map(decryptor.update, pieces)
            yield decryptor.finalize()
        except InvalidTag:
            raise NotAuthentic("it was changed or truncated after it was encrypted") from None

    def wrap(self, public_key: bytes, backup_id: str) -> bytes:
        """Encrypt this key for the `KeyRecipient` with `public_key`, which can use it only for one backup."""
        from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey

        return _hpke_suite().encrypt(self.secret, X25519PublicKey.from_public_bytes(public_key), backup_id.encode())

    def _derive(self, purpose: bytes) -> bytes:
        return hmac.digest(self.secret, b"quorate backup " + purpose, "sha256")


class KeyRecipient:
    """A node's key pair for receiving backup keys. It is never stored. Raises `CallerError`."""

    def __init__(self) -> None:
        from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

        require_library()
        self._private_key = X25519PrivateKey.generate()
        self.public_key = self._private_key.public_key().public_bytes_raw()

    def unwrap(self, wrapped: bytes, backup_id: str) -> BackupKey:
        from cryptography.exceptions import InvalidTag

        try:
            return BackupKey(_hpke_suite().decrypt(wrapped, self._private_key, backup_id.encode()))
        except InvalidTag, ValueError:
            raise CallerError(
                "this node cannot read the backup's key, perhaps because it has restarted. Start another backup"
            ) from None


def _hpke_suite() -> Suite:
    from cryptography.hazmat.primitives.hpke import AEAD, KDF, KEM, Suite

    return Suite(KEM.X25519, KDF.HKDF_SHA256, AEAD.AES_256_GCM)
