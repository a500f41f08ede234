"""Lists an S3 folder through mocks of S3 and of the services that hand out credentials. Prints what they received.

Run it in an empty network namespace: mock_cloud.py FOLDER [VARIABLE=VALUE...]. In a value, {url} is the mocks' address.
"""

import json
import os
import re
import socket
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from quorate.base.errors import QuorateError
from quorate.server.backups.object_store import ObjectStore
from tests.support.processes.certificates import Authority

CREDENTIALS_EXPIRY = "2999-01-01T00:00:00Z"
received_requests: list[str] = []


class MockAwsServices(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        authorization = self.headers.get("Authorization", "")
        if self.path == "/container":
            keys = {
                "AccessKeyId": "CONTAINER",
                "SecretAccessKey": "dummy",
                "Token": "dummy",
                "Expiration": CREDENTIALS_EXPIRY,
            }
            self._reply(f"container {authorization}", json.dumps(keys))
        else:
            self._reply(f"s3 {''.join(re.findall('Credential=([A-Z]+)', authorization))}", "<ListBucketResult/>")

    def do_POST(self) -> None:
        (token,) = parse_qs(urlsplit(self.path).query)["WebIdentityToken"]
        keys = {
            "AccessKeyId": "WEB",
            "SecretAccessKey": "dummy",
            "SessionToken": "dummy",
            "Expiration": CREDENTIALS_EXPIRY,
        }
        body = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
        for name in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
            body = f"<{name}>{body}</{name}>"
        self._reply(f"sts {token}", body)

    def do_PUT(self) -> None:
        self._reply("instance metadata", "")

    def _reply(self, request: str, body: str) -> None:
        received_requests.append(request)
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def main(folder: Path, variables: list[str]) -> None:
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this in an empty network namespace"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    Authority(folder / "ca.crt", has_key_usage=False).issue(folder / "server.pem", "127.0.0.1")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "server.pem")
    server = ThreadingHTTPServer(("127.0.0.1", 0), MockAwsServices)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"https://127.0.0.1:{server.server_port}"
    os.environ.update(
        dict.fromkeys(("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_STS", "AWS_METADATA_ENDPOINT"), url),
        AWS_CA_BUNDLE=str(folder / "ca.crt"),
        AWS_REGION="us-east-1",
        AWS_EC2_METADATA_DISABLED="true",
    )
    os.environ.update(one.format(url=url).split("=", 1) for one in variables)
    try:
        list(ObjectStore("s3://acme/quorate").sizes(""))
    except QuorateError as error:
        received_requests.append(type(error).__name__)
        print(error, file=sys.stderr)
    print(json.dumps(received_requests))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
