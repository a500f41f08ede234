"""Which entry of `--peers` is this machine, and which addresses follow from it."""

import socket
from typing import Any

import pytest

from quorate.base.errors import StartupError
from quorate.server.configuration import NodeConfiguration
from quorate.server.settings.own_addresses import client_listen_for, own_peers_entry, with_derived_addresses
from tests.support.processes.certificates import Authority

FOREIGN_ADDRESS = "198.51.100.7:7601"
"""A documentation address (RFC 5737): no machine has it."""
ADDRESSES_BY_HOST = {"db1": ["127.0.1.1"], "db1.example.com": ["127.0.1.1"], "db2": ["198.51.100.2"], "six": ["::1"]}


@pytest.fixture(autouse=True)
def names(monkeypatch: pytest.MonkeyPatch) -> None:
    """This machine is db1; as on Debian, its own name leads to a loopback address."""

    def getaddrinfo(host: str, *_: Any, **__: Any) -> list[Any]:
        if host[0].isdigit() or ":" in host:
            return [(0, 0, 0, "", (host, 0))]
        if host not in ADDRESSES_BY_HOST:
            raise socket.gaierror("not known")
        return [(0, 0, 0, "", (address, 0)) for address in ADDRESSES_BY_HOST[host]]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(socket, "gethostname", lambda: "db1")


def configuration_with_peers(*peers: str, **more: Any) -> NodeConfiguration:
    return NodeConfiguration(peers=list(peers), **more)


@pytest.mark.parametrize(
    ("peers", "more", "entry"),
    [
        (("127.0.0.1:7601", FOREIGN_ADDRESS), {}, "127.0.0.1:7601"),
        (("db2:7601", "db1:7601"), {}, "db1:7601"),
        (("db2:7601", "db1.cluster.local:7601"), {}, "db1.cluster.local:7601"),
        (("127.0.0.1:7601", "127.0.0.1:7602"), {"peer_listen": "127.0.0.1:7602"}, "127.0.0.1:7602"),
        (("127.0.0.1:7601", "127.0.0.1:7602"), {"peer_listen": "0.0.0.0:7602"}, "127.0.0.1:7602"),
        (("127.0.0.1:7601", "127.0.0.2:7601"), {"peer_listen": "127.0.0.2:7601"}, "127.0.0.2:7601"),
        (("db2:7601", FOREIGN_ADDRESS), {"peer_advertise": FOREIGN_ADDRESS}, FOREIGN_ADDRESS),
    ],
)
def test_a_node_finds_its_own_entry_in_the_peer_list(peers: tuple[str, ...], more: dict[str, Any], entry: str) -> None:
    assert own_peers_entry(configuration_with_peers(*peers, **more)) == entry


@pytest.mark.parametrize(
    ("peers", "more", "words"),
    [
        (("db2:7601", FOREIGN_ADDRESS, "unknown:7601"), {}, r"address or a name of this machine \(db1\)"),
        (("db1:7601", FOREIGN_ADDRESS), {"peer_listen": "0.0.0.0:7602"}, "no entry of --peers"),
        (("127.0.0.1:7601", "127.0.0.1:7602"), {}, "several entries of --peers are this machine: 127.0.0.1:7601, 127"),
        (("db1:7601", FOREIGN_ADDRESS), {"peer_advertise": "db3:7601"},
         "does not include this node's --peer-advertise"),
    ],
)  # fmt: skip
def test_a_node_that_is_missing_from_the_peer_list_or_listed_twice_gets_an_error(
    peers: tuple[str, ...], more: dict[str, Any], words: str
) -> None:
    settings = configuration_with_peers(*peers, **more)
    with pytest.raises(StartupError, match=words):
        with_derived_addresses(settings, is_new=True)
    assert with_derived_addresses(settings, is_new=False) == settings, "a member keeps its addresses"


@pytest.mark.parametrize(
    ("entry", "more", "addresses"),
    [
        ("127.0.0.1:7611", {}, ["127.0.0.1:7611", "127.0.0.1:7611", "127.0.0.1:7401", "", "", ""]),
        ("db1:7601", {}, ["0.0.0.0:7601", "db1:7601", "0.0.0.0:7401", "db1:7401", "", ""]),
        ("six:7601", {}, ["[::]:7601", "six:7601", "[::]:7401", "six:7401", "", ""]),
        (
            "db1:7601",
            {"client_listen": "127.0.0.1:9000", "http_listen": "0.0.0.0:9100", "peer_listen": "0.0.0.0:7601"},
            ["0.0.0.0:7601", "db1:7601", "127.0.0.1:9000", "", "0.0.0.0:9100", "db1:9100"],
        ),
        (
            FOREIGN_ADDRESS,
            {"peer_advertise": FOREIGN_ADDRESS, "client_advertise": "db.example.com:1"},
            ["0.0.0.0:7601", FOREIGN_ADDRESS, "0.0.0.0:7401", "db.example.com:1", "", ""],
        ),
    ],
)
def test_a_new_node_derives_its_addresses_from_its_own_entry_in_the_peer_list(
    entry: str, more: dict[str, Any], addresses: list[str]
) -> None:
    """A host name may resolve to any address, locally or on other machines, so the node listens on all addresses."""
    settled = with_derived_addresses(configuration_with_peers(entry, "db2:7601", **more), is_new=True)
    names = [f"{what}_{kind}" for what in ("peer", "client", "http") for kind in ("listen", "advertise")]
    found = [getattr(settled, name) for name in names]
    found[1] = found[1] or found[0]
    assert found == addresses


def test_a_new_node_uses_the_address_from_which_it_reaches_the_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.server.settings.own_addresses._source_address", {"198.51.100.2": "198.51.100.9"}.get)
    settings = NodeConfiguration(join=["unknown:7601", "db2:7601"])
    settled = with_derived_addresses(settings, is_new=True)
    assert (settled.peer_listen, settled.client_listen) == ("198.51.100.9:7601", "198.51.100.9:7401")
    assert with_derived_addresses(settings, is_new=False) == settings, "a member keeps its addresses"
    given = NodeConfiguration(join=["db2:7601"], client_listen="127.0.0.1:7401", peer_listen="127.0.0.1:7601")
    assert with_derived_addresses(given, is_new=True) == given
    open_to_all = NodeConfiguration(join=["db2:7601"], http_listen="0.0.0.0:7501", client_listen="0.0.0.0:7402")
    settled = with_derived_addresses(open_to_all, is_new=True)
    assert (settled.http_advertise, settled.client_advertise) == ("198.51.100.9:7501", "198.51.100.9:7402")
    local = NodeConfiguration(join=["127.0.0.1:7601"])
    assert with_derived_addresses(local, is_new=True) == local


def test_a_named_node_also_listens_on_ipv6_if_a_member_has_such_an_address() -> None:
    settings = configuration_with_peers("db1:7601", "six:7601", peer_advertise="db1:7601")
    assert with_derived_addresses(settings, is_new=True).peer_listen == "[::]:7601"


@pytest.mark.parametrize(
    ("member", "in_dns", "certified", "advertised"),
    [
        ("db2", "db1", (), "db1"),
        ("db2.example.com", "db1.example.com", (), "db1.example.com"),
        ("198.51.100.2", "db1", (), "198.51.100.9"),
        ("db2", "", ("localhost", "db2", "db1"), "db1"),
        ("198.51.100.2", "", ("*.example.com",), "db1.example.com"),
        ("db2", "alias", ("db2", "alias"), "alias"),
        ("db2", "db1", ("198.51.100.9",), "198.51.100.9"),
        ("db2", "", ("db2", "localhost"), "198.51.100.9"),
    ],
)
def test_a_joining_node_advertises_a_name_if_clients_can_use_it(
    monkeypatch, tmp_path, member, in_dns, certified, advertised
) -> None:
    monkeypatch.setattr("quorate.server.settings.own_addresses._source_address", lambda _: "198.51.100.9")
    monkeypatch.setitem(ADDRESSES_BY_HOST, member, ["198.51.100.2"])
    monkeypatch.setitem(ADDRESSES_BY_HOST, in_dns, ["198.51.100.9"])
    certificate = tmp_path / "node.pem"
    if certified:
        Authority(tmp_path / "ca.pem").issue(certificate, *certified)
    settings = NodeConfiguration(
        join=[f"{member}:7601"], http_listen="[::]:7501", tls_certificate=str(certificate) if certified else ""
    )
    settled = with_derived_addresses(settings, is_new=True)
    assert (settled.client_advertise or settled.client_listen) == f"{advertised}:7401"
    assert settled.http_advertise == f"{advertised}:7501"
    assert client_listen_for(f"{advertised}:7401", settings) == settled.client_listen, "the same after a restart"
