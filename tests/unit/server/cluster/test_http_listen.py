"""The address on which a node listens for HTTP, with and without the setting."""

from pathlib import Path
from typing import Any

import pytest

from quorate.base.errors import StartupError
from quorate.server.cluster.identity import StartupIdentity, determine_identity, write_identity
from quorate.server.configuration import load_configuration
from quorate.server.directory.data_directory import DataDirectory

SECRET = "a secret of more than sixteen bytes"


def identity_after_start(path: Path, **flags: Any) -> StartupIdentity:
    """Return the identity of a node that starts with `flags`. The directory belongs to the node afterwards."""
    directory = DataDirectory.open(path)
    flags = {"data": str(path), "new_cluster": directory.identity() is None, "allow_clear_text": True, **flags}
    try:
        found = determine_identity(load_configuration(None, flags), directory)
        write_identity(found, directory)
        return found
    finally:
        directory.close()


@pytest.mark.parametrize(
    ("flags", "listen"),
    [
        ({}, "127.0.0.1:7501"),
        ({"client_listen": "127.0.0.1:7404"}, "127.0.0.1:7504"),
        ({"client_listen": "127.0.0.1:65535"}, "127.0.0.1:7501"),
        ({"client_listen": "127.0.0.1:7404", "http_listen": "127.0.0.1:8080"}, "127.0.0.1:8080"),
        ({"client_listen": "10.0.0.1:7404", "password": "p", "secret": SECRET}, "127.0.0.1:7504"),
    ],
)
def test_the_http_port_is_derived_from_the_client_port_on_loopback(
    tmp_path: Path, flags: dict[str, Any], listen: str
) -> None:
    first = identity_after_start(tmp_path, **flags)
    assert first.listen["http"] == first.own.http_address == listen
    if "password" not in flags:
        assert identity_after_start(tmp_path).listen["http"] == listen, "and stays there"


def test_the_http_port_follows_a_changed_client_port_unless_it_was_set_explicitly(tmp_path: Path) -> None:
    """Otherwise two nodes of one machine that swap their client ports would need the same HTTP port."""
    for number, chosen in enumerate(("", "127.0.0.1:8080")):
        path = tmp_path / str(number)
        identity_after_start(path, client_listen="127.0.0.1:7404", **({"http_listen": chosen} if chosen else {}))
        for _ in range(2):
            moved = identity_after_start(path, client_listen="127.0.0.1:7409")
            assert moved.listen["http"] == moved.own.http_address == (chosen or "127.0.0.1:7509")
        assert identity_after_start(path).listen["http"] == (chosen or "127.0.0.1:7509"), "and stays there"


def test_http_is_exposed_only_with_authentication(tmp_path: Path) -> None:
    exposed = {"http_listen": "0.0.0.0:7501", "http_advertise": "node1.example:7501"}
    with pytest.raises(StartupError, match=r"refusing to listen on http 0\.0\.0\.0:7501"):
        identity_after_start(tmp_path, **exposed)
    with pytest.raises(StartupError, match="set http_advertise"):
        identity_after_start(tmp_path, http_listen="0.0.0.0:7501", password="p", secret=SECRET)
    assert (
        identity_after_start(tmp_path, **exposed, password="p", secret=SECRET).own.http_address == "node1.example:7501"
    )


@pytest.mark.parametrize("name", ["", "a:80", "http://a", "a b", "x" * 300])
def test_http_host_names_are_validated(name: str) -> None:
    assert load_configuration(None, {"http_hosts": ["proxy.example"]}).http_hosts == ["proxy.example"]
    with pytest.raises(StartupError, match="http_hosts"):
        load_configuration(None, {"http_hosts": [name]})
