"""A client certificate names the user, in every interface of a host with workers."""

import asyncio
import http.client
import json
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from botocore.config import Config
from botocore.exceptions import ClientError

import quorate
import quorate.aio
from tests.integration.configured_node import ConfiguredNode
from tests.support.processes.boto_clients import BOTO_SESSION
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS, run_cli
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.extended]

PASSWORD = "the cluster's password"
KEY = "/v1/buckets/carts/keys/alice"


class Host:
    """Two workers, and clients whose certificates have the given Common Name."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority(folder / "ca.pem")
        self.authority.issue(folder / "h1.pem", "127.0.0.1", "balancer", names=["h1"])
        self.authority.issue(folder / "h2.pem", "h2", names=["h2"])
        self.node = ConfiguredNode(folder, "--tls-auth-clients-user", "CN", "--workers", "2")
        files = f'tls_certificate = "{folder}/h1.pem"\ntls_client_ca = "{self.authority.path}"\n'
        self.node.write(f'{files}password = "{PASSWORD}"\npartitions = 16\n')

    def certificate(self, name: str) -> str:
        if not (path := self.folder / f"{name}.pem").exists():
            self.authority.issue(path, names=[name])
        return str(path)

    def context(self, name: str) -> ssl.SSLContext:
        context = self.authority.context()
        context.load_cert_chain(self.certificate(name))
        return context

    def cli(self, name: str, *words: str) -> Any:
        tls = ["--ca", str(self.authority.path), "--certificate", self.certificate(name)]
        return run_cli(*words, "--node", self.node.client_address, *tls)

    def as_admin(self, *words: str) -> bytes:
        done = self.cli("anna", *words)
        assert done.returncode == 0 and b"warning" not in done.stderr, done.stderr
        return done.stdout

    def redis(self, name: str, **login: str) -> redis.Redis:
        tls = {"ssl_ca_certs": str(self.authority.path), "ssl_certfile": self.certificate(name)}
        return redis.from_url(f"rediss://{self.node.client_address}", single_connection_client=True, **tls, **login)

    def ask(self, name: str, method: str, path: str, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        web = http.client.HTTPSConnection(self.node.http_address, timeout=EVENT_TIMEOUT_S, context=self.context(name))
        web.request(method, path, None if method == "GET" else b"{}", headers or {})
        response = web.getresponse()
        answer = response.status, response.read()
        web.close()
        return answer

    def dynamodb(self, name: str, key_id: str = "any", secret: str = "any") -> Any:
        return BOTO_SESSION.client(
            "dynamodb",
            endpoint_url=f"https://{self.node.http_address}",
            verify=str(self.authority.path),
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            config=Config(proxies={}, client_cert=self.certificate(name)),
        )

    def await_log(self, text: str) -> None:
        eventually(f"the log says {text}", lambda: text in self.node.process.log())


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    made = Host(tmp_path_factory.mktemp("certificate-users"))
    try:
        made.node.process.start()
        made.node.process.wait_for("ready")
        assert made.cli("anna", "user", "set", "anna", "--admin", "--no-password", "--password", PASSWORD).stdout == b""
        made.as_admin("user", "set", "shop", "--write", "carts", "--no-password")
        yield made
    finally:
        made.node.process.close()
        print(made.node.process.log())


def test_a_certificate_gives_every_client_its_users_rights(host: Host) -> None:
    with host.redis("shop") as client:
        assert client.acl_whoami() == "shop" and client.set("carts:alice", "milk")
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.get("payroll:boss")
        assert client.execute_command("RESET") and client.acl_whoami() == "shop"
    assert host.ask("shop", "GET", KEY) == (200, b"milk")
    assert host.ask("shop", "GET", "/v1/buckets/payroll/keys/boss")[0] == 403
    assert json.loads(host.ask("shop", "GET", "/v1/whoami")[1])["by_certificate"]
    assert host.cli("shop", "get", "carts", "alice").stdout == b"milk"
    assert b"'default'" not in host.cli("shop", "status").stderr
    options = {"ssl": host.context("shop"), "timeout_ms": PATIENT_TIMEOUT_MS}
    with quorate.connect(host.node.client_address, **options) as db:
        db.bucket("carts").put("bob", 1)

    async def read_payroll() -> None:
        async with await quorate.aio.connect(host.node.client_address, **options) as db:
            await db.bucket("payroll").get("boss")

    with pytest.raises(quorate.Forbidden, match="shop"):
        asyncio.run(read_payroll())
    host.await_log('login user=shop address=127.0.0.1 result="ok, with a certificate"')


def test_a_password_wins_and_a_user_without_one_has_none(host: Host) -> None:
    with host.redis("shop", password=PASSWORD) as client:
        assert client.acl_whoami() == "default"
    assert host.ask("shop", "GET", "/v1/users", {"Authorization": f"Bearer {PASSWORD}"})[0] == 200
    assert host.ask("anna", "GET", "/v1/users", {"Authorization": "Bearer wrong"})[0] == 401
    assert host.ask("shop", "GET", "/v1/users", {"Authorization": "Bearer anna:"})[0] == 401


@pytest.mark.parametrize("name", ["stranger", "default", "h1", "h2"])
def test_an_unknown_name_and_a_nodes_certificate_are_anonymous(host: Host, name: str) -> None:
    if name.startswith("h"):
        host.as_admin("user", "set", name, "--admin", "--no-password")
    with pytest.raises(redis.AuthenticationError):
        host.redis(name).ping()
    assert host.ask(name, "GET", KEY)[0] == 401
    with pytest.raises(ClientError, match="UnrecognizedClient"):
        host.dynamodb(name).list_tables()
    host.await_log(f'login user={name} address=127.0.0.1 result="the certificate')


def test_dynamodb_ignores_a_placeholder_key_and_checks_a_real_one(host: Host) -> None:
    schema = {"KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}], "BillingMode": "PAY_PER_REQUEST"}
    table = {"TableName": "orders", "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}], **schema}
    with pytest.raises(ClientError, match="user 'shop'"):
        host.dynamodb("shop").create_table(**table)
    host.as_admin("user", "set", "reports", "--read", "carts")
    key = json.loads(host.as_admin("user", "access-key", "reports", "--json"))
    with pytest.raises(ClientError, match="user 'reports'"):
        host.dynamodb("anna", key["access_key_id"], key["secret_access_key"]).create_table(**table)
    with pytest.raises(ClientError, match="InvalidSignature"):
        host.dynamodb("anna", key["access_key_id"]).list_tables()
    host.as_admin("user", "delete", "reports")
    with pytest.raises(ClientError, match="UnrecognizedClient"):
        host.dynamodb("anna", key["access_key_id"], key["secret_access_key"]).list_tables()
    assert host.ask("anna", "POST", "/", {"X-Amz-Target": "DynamoDB_20120810.ListTables"})[0] == 200


def test_changes_of_a_user_reach_its_open_connections(host: Host) -> None:
    host.as_admin("user", "set", "temp", "--write", "carts", "--no-password")
    with host.redis("temp") as client:
        assert client.set("carts:temp", 1)
        host.as_admin("user", "set", "temp", "--write", "", "--no-password")
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.set("carts:temp", 2)
        host.as_admin("user", "delete", "temp")
        with pytest.raises(redis.ConnectionError):
            client.ping()
    assert host.ask("temp", "GET", "/v1/whoami")[0] == 401


def test_another_site_cannot_use_a_browsers_certificate(host: Host) -> None:
    own = {"Origin": f"https://{host.node.http_address}", "Sec-Fetch-Site": "same-origin"}
    link = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}
    target = {"X-Amz-Target": "DynamoDB_20120810.ListTables"}
    for method, path, headers, status in (
        ("PUT", "/v1/buckets/b/keys/k", own, 204),
        ("POST", "/", own | target, 200),
        ("GET", "/v1/whoami", {"Host": "balancer"}, 200),
        ("GET", "/ui/", link, 200),
        ("GET", KEY, link, 403),
        ("GET", KEY, {"Sec-Fetch-Site": "same-site"}, 403),
        ("PUT", KEY, {"Origin": "https://other.test"}, 403),
        ("POST", "/", {"Origin": "https://other.test"} | target, 403),
        ("PUT", KEY, own | {"Host": "other.test", "Origin": "https://other.test"}, 421),
    ):
        assert host.ask("anna", method, path, headers)[0] == status, (method, path, headers)


def test_a_backup_restores_a_user_without_a_password(host: Host, tmp_path: Path, make_cluster: Any) -> None:
    host.as_admin("backup", str(tmp_path / "backups"))
    other = make_cluster(1, patient=True)
    other.output("restore", str(tmp_path / "backups"))
    assert other.document("user", "list")["shop"]["passwords"] == 0
