"""A user without admin rights gets one error, which names the CLI command instead of its internal request."""

import json

import pytest

from quorate.cli.main import run
from tests.unit.cli.scripted_node import ScriptedNode


@pytest.mark.parametrize(
    ("command", "arguments"),
    [
        ("bucket set", ["carts", "ttl=100"]),
        ("members", []),
        ("status", []),
        ("hints", []),
        ("staleness", []),
        ("transfers", []),
        ("repair", []),
        ("compact", []),
        ("backup", ["/backups"]),
        ("abort", []),
        ("secret rotate", []),
        ("leave", ["n1", "--yes"]),
    ],
)
def test_a_permission_error_names_the_command_and_the_missing_right(
    command: str, arguments: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    def script(request: list[bytes]) -> bytes:
        if request == [b"KV.RING"]:
            body = json.dumps(
                {"members": [{"name": name, "client_address": node.address} for name in ("n1", "n2")], "owners": [1]}
            )
            return b"$%d\r\n%b\r\n" % (len(body), body.encode())
        return b"-NOPERM '%b' is refused; code=not-admin\r\n" % request[0].lower()

    node = ScriptedNode(script)
    try:
        assert run([*command.split(), *arguments, "--node", node.address]) == 1
    finally:
        node.close()
    out, err = capfd.readouterr()
    shown = "backup create" if command == "backup" else command
    assert (out, err) == ("", f"error: `quorate {shown}` needs admin rights, which user 'default' does not have\n")
