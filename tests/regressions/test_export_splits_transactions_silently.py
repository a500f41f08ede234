"""An export that ran during a transfer had the credit without the debit, and reported only "exported 2 keys"."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from quorate.cli.connections import bulk_client
from quorate.cli.import_export.commands import export_command
from quorate.client.wire.protocol import Command
from tests.unit.resp_session import Session
from tests.unit.transaction_cluster import TransactionCluster


def export(monkeypatch: pytest.MonkeyPatch, properties: dict[str, str], *arguments: str) -> Result:
    cluster = TransactionCluster()
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", properties, reply))
    cluster.world.run(2_000)
    cluster.client(1).call("MSET", "b:x", 1, "b:y", 2)
    session = Session(server=cluster.server(1))

    class Calls:
        timeout_ms = 1_000.0

        async def start(self) -> None: ...

        async def close(self) -> None: ...

        async def execute(self, asked: Command, bucket: bytes, timeout_ms: float | None) -> Any:
            session.connection.data_received(asked.payload(self.timeout_ms, cluster.world.now_ms))
            cluster.world.run(50)
            (reply,) = session.replies()
            return reply

    monkeypatch.setattr(bulk_client, "AsyncCalls", lambda *_: Calls())
    result = CliRunner().invoke(export_command, ["b", *arguments], catch_exceptions=False)
    assert result.exit_code == 0
    return result


def test_an_export_of_a_bucket_with_transactions_points_to_backups(monkeypatch: pytest.MonkeyPatch) -> None:
    result = export(monkeypatch, {"conflicts": "none"})
    assert result.stderr.startswith("warning:") and "quorate backup" in result.stderr
    assert sorted(json.loads(line)["key"] for line in result.stdout.splitlines()) == ["x", "y"]


def test_programs_get_the_warning_in_the_document(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (warning,) = json.loads(export(monkeypatch, {"conflicts": "none"}, "--json").stderr)["warnings"]
    assert "quorate backup" in warning
    result = export(monkeypatch, {"conflicts": "none"}, str(tmp_path / "b.jsonl"), "--json")
    assert (json.loads(result.stdout), result.stderr) == ({"bucket": "b", "keys": 2, "warnings": [warning]}, "")


@pytest.mark.parametrize("properties", [{"conflicts": "lww"}, {"read_only": "true"}])
def test_other_buckets_get_no_warning(monkeypatch: pytest.MonkeyPatch, properties: dict[str, str]) -> None:
    assert export(monkeypatch, properties).stderr.startswith("exported")
