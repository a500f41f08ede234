"""The settings that an operator may give, and the errors for mistakes."""

from pathlib import Path

import click
import pytest

from quorate.base.errors import CallerError, StartupError
from quorate.cli.nodes.local_cluster import up_command
from quorate.cli.nodes.start import start_command
from quorate.server.addresses import is_loopback, parse_address
from quorate.server.configuration import (
    NodeConfiguration,
    check_advertised,
    decode_secret,
    load_configuration,
)


def write_file(path: Path, text: str) -> Path:
    path.touch(0o640)
    path.write_text(text, encoding="utf-8")
    return path


@pytest.mark.parametrize("name", ["secret", "password"])
def test_a_file_that_all_users_can_read_must_hold_no_secret(tmp_path: Path, name: str) -> None:
    path, value = write_file(tmp_path / "n.toml", f'{name} = ""'), "long enough for a secret"
    path.chmod(0o644)
    assert getattr(load_configuration(path, {name: value}), name) == value
    path.write_text(f'{name} = "{value}"')
    with pytest.raises(StartupError, match="chmod o-r") as raised:
        load_configuration(path, {name: "overridden, but still readable"})
    assert value not in str(raised.value)
    path.chmod(0o640)
    assert getattr(load_configuration(path, {}), name) == value


def test_command_line_flags_override_the_config_file(tmp_path: Path) -> None:
    path = write_file(tmp_path / "n.toml", 'name = "n4"\nweight = 2\nengine = "memory"\n')
    configuration = load_configuration(path, {"weight": 3, "zone": None})
    assert (configuration.name, configuration.weight, configuration.engine) == ("n4", 3, "memory")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('nmae = "n4"', r"unknown configuration key 'nmae' \(did you mean 'name'\?\) in .*n.toml"),
        ("a = 1\nb = 2", "unknown configuration keys 'a', 'b'"),
        ("sync_commits = 'always'", "remove sync_commits from .*n.toml.*durability=fsync"),
        ("sync_transactions = true", "remove sync_transactions from "),
        ("weight = 'heavy'", "Expected `int.*weight"),
        ("peers = [1]", "Expected `str`.*peers"),
        ("password = 123456789", r"n.toml: \D*password\D*$"),
        ("weight = 0", "weight must be from 1 to 1000; got 0"),
        ("engine = 'bolt'", "'bolt'.*engine"),
        ("client_listen = '7401'", "client_listen: '7401' is not an address"),
        ("peer_advertise = 'a:99999'", "peer_advertise: .*needs a port from"),
        ("partitions = 1000", "a power of two from 1 to 16384; got 1000"),
        ("value_bytes_max = 1", "value_bytes_max must be from 1024 to"),
        ("cache_bytes_max = 1000", "cache_bytes_max must be at least 25165824, or 0 for a share"),
        ("secret = 'short'", "the cluster secret has 5 bytes and needs at least 16"),
        ("join = 'n1'", "join: 'n1' is not an address"),
        ("join = '127.0.0.1:7601'\ngrace_s = 60", "apply only to a new cluster"),
        ("peers = ['127.0.0.1:7601', 'n2']", "peers: 'n2' is not an address"),
        ("peers = ['n1:7601', 'n1:7601']", "peers: name each node once"),
        ("peers = ['n1:7601', 'n2:7601']\njoin = 'n3:7601'", "remove --join"),
        (f"zone = '{'z' * 256}'", "a node's zone must have at most 255 printable characters"),
        ("region = 'eu,us'", "a region name must not contain a comma; got 'eu,us'"),
        ("this is not toml", "is not valid TOML"),
        ("data = 'd'\nname =\u00a0'n1'", "line 2, column 7"),
    ],
)
def test_configuration_mistakes_are_named_in_the_error(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(StartupError, match=message):
        load_configuration(write_file(tmp_path / "n.toml", text), {})


def test_settings_with_a_fixed_set_of_values_are_case_insensitive(tmp_path: Path) -> None:
    found = load_configuration(write_file(tmp_path / "n.toml", "log_level = 'INFO'\nengine = 'RocksDB'"), {})
    assert (found.log_level, found.engine) == ("info", "rocksdb")


@pytest.mark.parametrize("name", ["join", "peers"])
def test_peers_can_be_listed_in_the_config_file_and_on_the_command_line(tmp_path: Path, name: str) -> None:
    path = write_file(tmp_path / "n.toml", f'{name} = "10.0.0.1:7601"\n')
    both = ["10.0.0.1:7601", "10.0.0.2:7601"]
    assert getattr(load_configuration(path, {}), name) == both[:1]
    assert getattr(load_configuration(path, {name: "10.0.0.1:7601, 10.0.0.2:7601"}), name) == both
    path = write_file(tmp_path / "n.toml", f"{name} = {both}\n")
    assert getattr(load_configuration(path, {}), name) == both


def test_the_secret_may_come_from_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A flag would expose the secret to anyone who lists processes."""
    seen: list[NodeConfiguration] = []
    monkeypatch.setattr("quorate.server.process.run_node", lambda settings, *more, **others: seen.append(settings))
    path = write_file(tmp_path / "n.toml", 'secret = "from the file, long"\n')
    assert start_command.callback is not None
    monkeypatch.delenv("QUORATE_SECRET", raising=False)
    start_command.callback(path, attached=False, supervised=False, as_json=False)
    monkeypatch.setenv("QUORATE_SECRET", "from outside, long")
    start_command.callback(path, attached=False, supervised=False, as_json=False)
    assert [settings.secret for settings in seen] == ["from the file, long", "from outside, long"]


def test_a_missing_config_file_is_named_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(StartupError, match=r"cannot read configuration .*absent.toml: no such file"):
        load_configuration(tmp_path / "absent.toml", {})


def test_listen_addresses_are_parsed_from_the_configuration() -> None:
    assert parse_address("127.0.0.1:7401") == ("127.0.0.1", 7401)
    assert parse_address("[::1]:7401") == ("::1", 7401)
    for text in ("", ":1", "host", "host:", "host:x", "host:0", "host:-1", "host:²"):
        with pytest.raises(StartupError):
            parse_address(text)
    assert is_loopback("127.0.0.53") and is_loopback("::1") and is_loopback("localhost")
    assert not is_loopback("0.0.0.0") and not is_loopback("10.0.0.1") and not is_loopback("example.org")


def test_a_wildcard_address_is_not_advertised() -> None:
    with pytest.raises(StartupError, match="set client_advertise"):
        check_advertised("0.0.0.0:7401", "", "client")
    assert check_advertised("0.0.0.0:7401", "10.0.0.1:7401", "client") == "10.0.0.1:7401"
    assert check_advertised("10.0.0.1:7401", "", "client") == "10.0.0.1:7401"


def test_a_secret_can_be_hexadecimal_or_text() -> None:
    assert decode_secret("00" * 16) == bytes(16)
    assert decode_secret("correct horse battery") == b"correct horse battery"
    assert decode_secret("") == b""


@pytest.mark.parametrize("command", [start_command, up_command])
def test_the_password_variable_of_an_application_user_is_not_used_as_the_cluster_password(
    command: click.Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_USER", "shop")
    monkeypatch.setenv("QUORATE_PASSWORD", "what shop has")
    arguments = ["--data", str(tmp_path / "data")]
    with pytest.raises(CallerError, match="QUORATE_PASSWORD is the password of shop"):
        command.make_context("quorate", arguments)
    assert command.make_context("quorate", [*arguments, "--password", "of all"]).params["password"] == "of all"
    monkeypatch.setenv("QUORATE_USER", "default")
    assert command.make_context("quorate", arguments).params["password"] == "what shop has"
