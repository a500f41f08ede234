"""Reads and writes objects in one of the `clouds`, through the optional package `obstore`.

The endpoint and credentials are named by this process's environment. They are never sent to a node, and never
appear in an error. All calls block, transfer in pieces of bounded size, and retry for a bounded time.
"""

import contextlib
import html
import inspect
import os
import re
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

from quorate.base.errors import CallerError, QuorateError, Unavailable
from quorate.base.limits import MIB
from quorate.net.address import without_passwords
from quorate.server.backups.clouds import AZURE, CLOUDS_BY_SCHEME, GOOGLE, S3, cloud_of, require_credentials

if TYPE_CHECKING:
    from obstore.store import AzureStore, ClientConfig, GCSStore, RetryConfig, S3Config, S3Store

PIECE_BYTES: Final = 8 * MIB
"""The size of one request's body. S3 requires at least 5 MiB for all but the last part of an upload."""
_UPLOAD_PIECES_MAX: Final = 10_000
"""S3's limit for the parts of one upload."""
_UPLOADS_IN_FLIGHT: Final = 2
_DELETES_IN_FLIGHT: Final = 16
_RETRIES_MAX: Final = 8
"""The most retries of one request. With pauses of up to 5 seconds, they outlast a short restart of the S3 server."""
_URL_PATTERN: Final = re.compile(
    r"(s3://|gs://|az://)([A-Za-z0-9][\w.-]{1,254})((?:/(?!\.\.?(?:/|$))[^/?#\x00-\x1f\x7f]+)*)/?", re.ASCII
)
_ENDPOINT_PATTERN: Final = r"https?://(?:[\w.-]+|\[[\da-fA-F:.]+\])(?::(\d{1,5}))?(?:/[\w./-]*)?"
_VARIABLE_PATTERNS: Final = (
    (S3.secret_variables + AZURE.secret_variables, r"[^\x00-\x1f\x7f]*", "one line of text"),
    (("AWS_REGION", "AWS_DEFAULT_REGION"), r"[\w.-]+", "a name such as us-east-1"),
    (("AZURE_STORAGE_ACCOUNT_NAME",), r"[a-z0-9]+", "lower-case letters and digits"),
    (
        ("AWS_ENDPOINT", *S3.endpoint_variables, *GOOGLE.endpoint_variables, *AZURE.endpoint_variables),
        _ENDPOINT_PATTERN,
        "http[s]://HOST[:PORT]",
    ),
)
"""The environment variables that crash the library if they are malformed, with their valid patterns."""
_ADVICE_BY_ERROR_CODE: Final = {
    "NoSuchBucket": "Create the bucket first",
    "ContainerNotFound": "Create the container first",
    "InvalidAccessKeyId": "Check AWS_ACCESS_KEY_ID",
    "SignatureDoesNotMatch": "Check AWS_SECRET_ACCESS_KEY",
    "AccessDenied": "The key needs the rights to list, get, put and delete objects",
    "PermanentRedirect": "Set AWS_REGION to the bucket's region",
    "AuthorizationHeaderMalformed": "Set AWS_REGION to the bucket's region",
    "PreconditionFailed": "The object was replaced during the download. Run the command again",
}
_EXPLANATION_CHARACTERS_MAX: Final = 300
_FAILED_DELETES_MAX: Final = 8
_RETAINED_ADVICE: Final = "The bucket retains this object. --keep removes it once its retention has ended"
_AZURE_DELETE_PATTERN: Final = re.compile(r"DeleteFailed \{.*code: \"(4\d\d)\"", re.DOTALL)
"""At Azure, the library deletes in batches, and reports a refusal by its status alone."""
_RETENTION_PATTERN: Final = re.compile(r"object.?lock|retention|\bWORM\b|legal.?hold|immutab", re.IGNORECASE)
_NO_CHECKSUMS_PATTERN: Final = re.compile(r"not.?implemented|unsupported|not.?supported", re.IGNORECASE)


class _ChecksumsUnsupported(CallerError):
    """The service does not implement S3's checksum headers."""


class ObjectStore:
    """The objects under `url`, such as s3://BUCKET or az://CONTAINER/PREFIX. Raises `CallerError` for a bad URL.

    Names are relative to the URL, and the empty name is the URL itself. Methods raise `CallerError` if the service
    refuses a request, `Unavailable` if it fails, and `FileNotFoundError` for a missing object.
    """

    def __init__(self, url: str) -> None:
        match = _URL_PATTERN.fullmatch(url)
        if match is None or not url.isprintable():
            raise CallerError(  # The URL is not shown, because it may contain credentials.
                "a URL is s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Put the credentials and the "
                "service's address into variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL"
            )
        self._scheme, self._bucket, self.prefix = match[1], match[2], match[3].strip("/")
        self._cloud = cloud_of(url)
        self._sends_checksums = os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() != "when_required"
        """Buckets with Object Lock require checksums, and some services other than AWS refuse them."""

    def __str__(self) -> str:
        return f"{self._scheme}{self._bucket}/{self.prefix}".rstrip("/")

    def sizes(self, folder: str) -> Iterator[tuple[str, int]]:
        """Yield the name and size of every object below `folder`, with names relative to that folder."""
        key = self._object_key(folder)
        with self._translate_errors(folder):
            for page in self._store.list(key or None):
                yield from ((one["path"][len(key) :].lstrip("/"), one["size"]) for one in page)

    def folders(self, folder: str) -> list[str]:
        """Return the names of the folders directly below `folder`."""
        with self._translate_errors(folder):
            prefixes = self._store.list_with_delimiter(self._object_key(folder))["common_prefixes"]
        return sorted(prefix.rstrip("/").rpartition("/")[2] for prefix in prefixes)

    def size(self, name: str) -> int:
        with self._translate_errors(name):
            return self._store.head(self._object_key(name))["size"]

    def is_versioned(self, name: str) -> bool:
        """True if deleting this object only hides it, as in every bucket with Object Lock."""
        if self._cloud is GOOGLE:  # It reports a version for every object.
            return False
        with self._translate_errors(name):
            return self._store.head(self._object_key(name))["version"] not in (None, "", "null")

    def pieces(self, name: str, in_flight: int = 1) -> Iterator[bytes]:
        """Yield the content of one version of an object. Each piece is a request with its own retries."""

        def fetch(start: int) -> bytes:
            span = (start, min(start + PIECE_BYTES, head["size"]))
            found = self._store.get(self._object_key(name), options={"range": span, "if_match": head["e_tag"] or "*"})
            return bytes(found.bytes())

        with self._translate_errors(name), ThreadPoolExecutor(in_flight) as pool:
            head = self._store.head(self._object_key(name))
            starts = range(0, head["size"], PIECE_BYTES)
            for first in range(0, len(starts), in_flight):
                yield from (pool.map if in_flight > 1 else map)(fetch, starts[first : first + in_flight])

    def download(self, name: str, path: Path, on_bytes: Callable[[int], None]) -> None:
        """Copy an object to the new file `path`. Also raises `OSError` if that file cannot be written."""
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("xb") as file:
            for piece in self.pieces(name):
                file.write(piece)
                on_bytes(len(piece))

    def upload(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        """Store the `size` bytes of `pieces` as an object, which appears completely or not at all."""
        failures: list[Exception] = []

        def watched() -> Generator[bytes]:
            try:
                yield from pieces
            except Exception as error:  # Save the exception, because the library would replace it with its own.
                failures.append(error)
                raise

        body = b"".join(pieces) if size <= PIECE_BYTES else watched()
        piece_bytes = max(PIECE_BYTES, size // _UPLOAD_PIECES_MAX + 1)

        def put() -> None:
            try:
                with self._translate_errors(name):
                    self._store.put(
                        self._object_key(name), body, chunk_size=piece_bytes, max_concurrency=_UPLOADS_IN_FLIGHT
                    )
            except FileNotFoundError:
                url = f"{self}/{name}".rstrip("/")
                raise Unavailable(f"the upload of {url} failed with 404. Check the bucket and the endpoint") from None

        try:
            put()
        except _ChecksumsUnsupported:
            if not isinstance(body, bytes) and inspect.getgeneratorstate(body) != inspect.GEN_CREATED:
                raise  # A second attempt would lack the pieces that the first has read.
            self._sends_checksums = False
            del self._store
            put()
        finally:
            if failures:
                raise failures[0]

    def upload_once(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        """Upload an object unless it exists. A bucket with a retention policy refuses to replace it."""
        with contextlib.suppress(FileNotFoundError):
            if self.size(name) == size:
                return
        self.upload(name, pieces, size)

    def delete(self, names: Iterable[str]) -> None:
        """Delete these objects, if they exist. Each takes a request, because some services refuse bulk deletes.

        If the service refuses some, such as those under retention, the others are still deleted. Only an outage ends
        the attempts.
        """
        refusals: list[str] = []
        failures: list[str] = []

        def delete_one(name: str) -> None:
            if len(failures) >= _FAILED_DELETES_MAX:
                return
            try:
                with contextlib.suppress(FileNotFoundError), self._translate_errors(name):
                    self._store.delete(self._object_key(name))
            except CallerError as refusal:
                refusals.append(str(refusal))
            except Unavailable as failure:
                failures.append(str(failure))

        with ThreadPoolExecutor(_DELETES_IN_FLIGHT) as pool:
            list(pool.map(delete_one, names))
        if failures:
            raise Unavailable(min(failures))
        if refusals:
            raise CallerError(min(refusals))

    def _object_key(self, name: str) -> str:
        return f"{self.prefix}/{name}".strip("/")

    @cached_property
    def _store(self) -> S3Store | GCSStore | AzureStore:
        """The service's client, which is created on first use."""
        cloud = self._cloud
        require_credentials(cloud, os.environ)
        for names, pattern, form in _VARIABLE_PATTERNS:
            for name in [name for name in names if name in os.environ and name.startswith(cloud.prefix)]:
                match = re.fullmatch(pattern, os.environ[name], re.ASCII)
                if match is None or any(int(port) > 65_535 for port in match.groups("0")):
                    raise CallerError(f"{name} must be {form}, with no newline at its end. Correct it, or unset it")
        from obstore.store import AzureStore, GCSStore, S3Store  # noqa: PLC0415 - an optional dependency

        endpoint = next(filter(None, map(os.environ.get, cloud.endpoint_variables)), "")
        options: ClientConfig = {"allow_http": endpoint.startswith("http://"), "timeout": timedelta(seconds=60)}
        retries: RetryConfig = {"max_retries": _RETRIES_MAX, "backoff": {"max_backoff": timedelta(seconds=5)}}
        if cloud is not S3:
            kind = GCSStore if cloud is GOOGLE else AzureStore
            return kind(self._bucket, client_options=options, retry_config=retries)
        if authorities := os.environ.get("AWS_CA_BUNDLE"):
            try:
                options["root_certificate"] = Path(authorities).read_bytes()
            except OSError as error:
                raise CallerError(f"cannot read the file in AWS_CA_BUNDLE: {error.strerror}") from None
        checksums: S3Config = {"checksum_algorithm": "SHA256"} if self._sends_checksums else {}
        return S3Store(
            self._bucket,
            config=checksums,
            disable_bulk_delete=True,
            client_options=options,
            retry_config=retries,
        )

    @contextlib.contextmanager
    def _translate_errors(self, name: str) -> Iterator[None]:
        """Translate the library's errors, whose texts can quote the whole signed request."""
        try:
            from obstore.exceptions import BaseError  # noqa: PLC0415 - an optional dependency
        except ImportError:
            raise CallerError(f"{self} needs the package obstore. Install it with: pip install obstore") from None
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise _translate_error(f"{self}/{name}".rstrip("/"), error) from None
        except BaseException as error:
            if type(error).__name__ != "PanicException":  # A panic in Rust, whose class cannot be imported.
                raise
            raise CallerError(f"cannot make a request for {self}. Check the {self._cloud.prefix}_ variables") from None


def _translate_error(url: str, error: Exception) -> QuorateError | FileNotFoundError:
    text, cloud = str(error), cloud_of(url)
    code = "".join(re.findall(r"<Code>(\w{1,64})</Code>", text)[:1])
    if isinstance(error, FileNotFoundError) and code not in _ADVICE_BY_ERROR_CODE:
        return FileNotFoundError(f"there is no object {url}")
    if batch := _AZURE_DELETE_PATTERN.search(text):
        advice = _RETAINED_ADVICE if batch[1] == "409" else "Check the credentials' rights, and the object's lease"
        return CallerError(f"the delete of {url} was refused with {batch[1]}. {advice}")
    is_forbidden = "403 Forbidden" in text
    if not code and not is_forbidden:
        reason = _without_secrets(text.partition("\n")[0].partition("<")[0])
        return Unavailable(f"a request for {url} failed: {reason}. {cloud.connection_advice}, and try again")
    answer = (code or "403 Forbidden") + _explanation(text)
    refusal = f"{url} was refused with {answer}"
    if "checksum" in answer.lower() and _NO_CHECKSUMS_PATTERN.search(answer):
        return _ChecksumsUnsupported(f"{refusal}. Set AWS_REQUEST_CHECKSUM_CALCULATION=when_required")
    if "DELETE" in text and _RETENTION_PATTERN.search(answer):
        return CallerError(f"{refusal}. {_RETAINED_ADVICE}")
    if code in _ADVICE_BY_ERROR_CODE or is_forbidden:
        advice = _ADVICE_BY_ERROR_CODE.get(code, f"Check the {cloud.prefix} credentials and their rights")
        return CallerError(f"{refusal}. {advice}")
    return Unavailable(f"a request for {url} failed with {answer}")


def _explanation(text: str) -> str:
    """Return the first line of the service's message, in parentheses. Further lines can quote the signed request."""
    found = re.search(r"<Message>\s*([^<\n]+)", text)
    if found is None:
        return ""
    line = _without_secrets(html.unescape(found[1])).partition("\n")[0]
    return f" ({''.join(filter(str.isprintable, line[:_EXPLANATION_CHARACTERS_MAX])).rstrip('. ')})"


def _without_secrets(text: str) -> str:
    names = [name for cloud in CLOUDS_BY_SCHEME.values() for name in cloud.secret_variables]
    for secret in filter(None, map(os.environ.get, names)):
        text = text.replace(secret, "…")
    return without_passwords(re.sub(r"\bsig=[^&\s]+", "sig=…", text))
