"""The real S3 library against a server on loopback that requires checksums, refuses them, or retains objects."""

import os
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from quorate.base.errors import CallerError, QuorateError
from quorate.server.backups.object_store import PIECE_BYTES, ObjectStore

pytestmark = pytest.mark.extended
NEEDS_CHECKSUM = (400, "InvalidRequest", "Object Lock needs a checksum")
NO_CHECKSUMS = (400, "InvalidArgument", "Unsupported header x-amz-checksum-sha256")


class Handler(BaseHTTPRequestHandler):
    def do_PUT(self):
        size = len(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.has_checksum = any(name.lower().startswith("x-amz-checksum-") for name in self.headers)
        refusal = self.server.refuse(self)
        body = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
        if refusal:
            body = f"<Error><Code>{refusal[1]}</Code><Message>{refusal[2]}</Message></Error>"
        elif self.command != "POST":
            self.server.accepted[self.path] = size
        self.send_response(refusal[0] if refusal else 200)
        self.send_header("ETag", "1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    do_POST = do_DELETE = do_PUT  # noqa: N815


@pytest.fixture
def server(monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket.listen(64)
        server.accepted = {}
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "dummy")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "sesame")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def require_checksums(request):
    return request.command == "PUT" and not request.has_checksum and NEEDS_CHECKSUM


def refuse_checksums(request):
    return request.has_checksum and NO_CHECKSUMS


def upload(size):
    ObjectStore("s3://bucket").upload("name", iter([bytes(size)]), size)


@pytest.mark.parametrize("size", [0, 5, PIECE_BYTES + 1])
@pytest.mark.parametrize("rule", [require_checksums, refuse_checksums])
def test_uploads_succeed_whether_a_service_requires_checksums_or_refuses_them(server, rule, size):
    server.refuse = rule
    upload(size)
    assert server.accepted and sum(server.accepted.values()) == size


@pytest.mark.parametrize("size", [5, PIECE_BYTES + 1])
@pytest.mark.parametrize(("method", "key_id"), [("AES256", None), ("aws:kms", "alias/backups")])
def test_uploads_request_the_server_side_encryption_in_the_environment(server, monkeypatch, size, method, key_id):
    monkeypatch.setenv("AWS_SERVER_SIDE_ENCRYPTION", method)
    if key_id:
        monkeypatch.setenv("AWS_SSE_KMS_KEY_ID", key_id)
    headers = []
    server.refuse = lambda request: headers.append(request.headers)
    upload(size)
    assert headers[0]["x-amz-server-side-encryption"] == method
    assert headers[0]["x-amz-server-side-encryption-aws-kms-key-id"] == key_id


def test_an_upload_that_is_refused_halfway_fails_and_names_the_setting_that_helps(server, monkeypatch):
    server.refuse = lambda request: request.command == "PUT" and refuse_checksums(request)
    with pytest.raises(CallerError, match="AWS_REQUEST_CHECKSUM_CALCULATION"):
        upload(PIECE_BYTES + 1)
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required")
    upload(PIECE_BYTES + 1)
    assert sum(server.accepted.values()) == PIECE_BYTES + 1


@pytest.mark.parametrize(("status", "code"), [(400, "Other"), (403, "Other"), (403, "AccessDenied")])
def test_an_error_has_the_explanation_of_the_service_without_secrets(server, status, code):
    server.refuse = lambda _: (status, code, "key &apos;sesame&apos; is over quota\nsigned request")
    with pytest.raises(QuorateError, match=rf"{code} \(key '…' is over quota\)"):
        upload(1)


@pytest.mark.parametrize(
    "refusal", [(403, "AccessDenied", "protected by object lock"), (400, "InvalidRequest", "it is WORM protected")]
)
def test_a_retained_object_is_reported_and_the_others_are_deleted(server, refusal):
    server.refuse = lambda request: request.path.endswith("/0") and refusal
    with pytest.raises(CallerError, match="retention"):
        ObjectStore("s3://bucket").delete(map(str, range(100)))
    assert len(server.accepted) == 99


def test_an_object_whose_delete_always_fails_keeps_no_other(server):
    server.refuse = lambda request: request.path.endswith("/0") and (400, "Other", "no reason")
    with pytest.raises(QuorateError):
        ObjectStore("s3://bucket").delete(map(str, range(100)))
    assert len(server.accepted) == 99


class AzureHandler(BaseHTTPRequestHandler):
    """Answers a batch with one delete. It retains the objects whose names end with 0."""

    def do_POST(self):
        path = re.search(rb"DELETE (\S+)", self.rfile.read(int(self.headers["Content-Length"])))[1].decode()
        status = "409 Conflict" if path.endswith("0") else "202 Accepted"
        self.server.accepted[path] = status
        body = f"--b\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\n\r\n\r\n--b--\r\n"
        self.send_response(202)
        self.send_header("Content-Type", "multipart/mixed; boundary=b")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def test_azure_deletes_the_objects_that_it_does_not_retain(server, monkeypatch):
    server.RequestHandlerClass = AzureHandler
    monkeypatch.setenv("AZURE_STORAGE_ENDPOINT", f"http://127.0.0.1:{server.server_port}/dummy")
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", "dummy")
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", "ZHVtbXk=")
    with pytest.raises(CallerError, match="retention"):
        ObjectStore("az://container").delete(map(str, range(200)))
    assert len(server.accepted) == 200


def test_an_upload_that_gets_404_is_a_failure_and_not_a_missing_file(server):
    server.refuse = lambda _: (404, "", "page not found")
    with pytest.raises(QuorateError, match="404"):
        upload(1)
