"""Verifies AWS Signature Version 4 in the header `Authorization`."""

import hashlib
import hmac
import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

import msgspec

from quorate.data.tables.errors import TableError

ALGORITHM: Final = "AWS4-HMAC-SHA256"
CLOCK_SKEW_MS_MAX: Final = 15 * 60_000
_AUTHORIZATION_PATTERN: Final = re.compile(
    ALGORITHM + r" +Credential=([^/,]*)/([0-9]{8}/([^/,]{0,64})/[^/,]*/aws4_request) *, *"
    r"SignedHeaders=([^, ]+) *, *"
)
"""The header up to `Signature=`."""
_CACHED_PREFIX_CHARACTERS_MAX: Final = 512
_VALID_REGION_PATTERN: Final = re.compile(r"[A-Za-z0-9_.-]+")
_HEADERS_TO_SIGN: Final = ("host", "x-amz-target")
_MISMATCH_MESSAGE: Final = (
    "The request signature we calculated does not match the signature you provided. Check your AWS Secret Access Key "
    "and signing method. Consult the service documentation for details."
)


class Signature(msgspec.Struct, frozen=True, gc=False):
    """The fields of an `Authorization` header with AWS Signature Version 4."""

    key_id: str
    scope: str
    """The credential scope: `date/region/service/aws4_request`."""
    region: str
    signed_headers: str
    digest: str


def parse_signature(authorization: str) -> Signature:
    """Parse the `Authorization` header, without verifying it. Raises `TableError`."""
    if not authorization:
        raise TableError("MissingAuthenticationTokenException", "Request is missing Authentication Token")
    prefix, _, digest = authorization.rstrip(" ").rpartition("Signature=")
    # A client sends the same prefix all day.
    fields = (_parse_cached_prefix if len(prefix) <= _CACHED_PREFIX_CHARACTERS_MAX else _parse_prefix)(prefix)
    if fields is None or not digest or " " in digest or "," in digest or not authorization.isascii():
        needed = "'Credential', 'SignedHeaders' and 'Signature' parameters"
        raise TableError("IncompleteSignatureException", f"Authorization header requires {ALGORITHM} with {needed}.")
    return Signature(*fields, digest)


def _parse_prefix(prefix: str) -> tuple[str, str, str, str] | None:
    match = _AUTHORIZATION_PATTERN.fullmatch(prefix)
    if match is None:
        return None
    key_id, scope, region, signed_headers = match.groups()
    return key_id, scope, region if _VALID_REGION_PATTERN.fullmatch(region) else "us-east-1", signed_headers


_parse_cached_prefix: Final = lru_cache(maxsize=256)(_parse_prefix)


def verify(
    signature: Signature, secret: str, path: str, header: Callable[[str], Sequence[str]], body: bytes, now_ms: int
) -> None:
    """Raise `TableError` unless this POST was signed recently with `secret`. `header` returns a header's values."""
    names, signed_at = signature.signed_headers.split(";"), "".join(header("x-amz-date"))
    if not all(name in names for name in _HEADERS_TO_SIGN):
        raise _invalid_signature_error("'Host' and 'X-Amz-Target' must be 'SignedHeaders' in the AWS Authorization.")
    _check_time(signature, signed_at, now_ms)
    headers = "".join([f"{name}:{','.join([' '.join(value.split()) for value in header(name)])}\n" for name in names])
    request = f"POST\n{path}\n\n{headers}\n{signature.signed_headers}\n{hashlib.sha256(body).hexdigest()}"
    request_digest = hashlib.sha256(request.encode("utf-8", "surrogateescape")).hexdigest()
    text = f"{ALGORITHM}\n{signed_at}\n{signature.scope}\n{request_digest}"
    expected = hmac.digest(_derive_signing_key(secret, signature.scope), text.encode(), "sha256").hex()
    if not hmac.compare_digest(expected, signature.digest):
        raise _invalid_signature_error(_MISMATCH_MESSAGE)


def _check_time(signature: Signature, signed_at: str, now_ms: int) -> None:
    try:
        signed_ms = 1000 * datetime.fromisoformat(signed_at.encode("ascii").decode()).astimezone(UTC).timestamp()
    except ValueError, OverflowError:
        message = "Authorization header requires existence of a 'X-Amz-Date' header in ISO-8601 basic format."
        raise TableError("IncompleteSignatureException", message) from None
    day, _, service, _ = signature.scope.split("/")
    if day != signed_at[:8] or service != "dynamodb":
        raise _invalid_signature_error(
            "Credential should be scoped to the date of the request, and to correct service: 'dynamodb'."
        )
    if abs(signed_ms - now_ms) > CLOCK_SKEW_MS_MAX:
        verdict = "expired" if signed_ms < now_ms else "not yet current"
        raise _invalid_signature_error(
            f"Signature {verdict}: {signed_at} is more than 15 min. from the time of the node"
        )


@lru_cache(maxsize=1_024)
def _derive_signing_key(secret: str, scope: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def _invalid_signature_error(message: str) -> TableError:
    return TableError("InvalidSignatureException", message)
