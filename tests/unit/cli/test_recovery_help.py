"""The help and the advice of backup, restore and relocate fit what the commands do."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from click.testing import CliRunner

from quorate.adapters.storage.failures import read_error
from quorate.cli.membership.changes import relocate_command
from quorate.cli.recovery import restore
from quorate.cli.recovery.backup import create_command
from quorate.core.errors import DamagedRecord


def test_the_help_of_keep_uses_one_name_for_its_number() -> None:
    keep = next(option for option in create_command.params if option.name == "keep")
    assert f"--keep {keep.metavar}" in CliRunner().invoke(create_command, ["--help"]).output
    assert f"latest {keep.metavar}" in keep.help


def test_the_help_of_a_regions_backup_warns_of_buckets_elsewhere() -> None:
    assert "buckets" in next(option for option in create_command.params if option.name == "region").help


def test_relocate_lists_its_region_option() -> None:
    assert "  --region " in CliRunner().invoke(relocate_command, ["--help"]).output


@pytest.mark.parametrize("on_opening", [False, True])
def test_a_damaged_backup_gets_advice_for_backups(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, on_opening: bool
) -> None:
    damage = read_error(tmp_path / "B" / "n2" / "store", Exception("Corruption: block checksum mismatch"))
    reader = MagicMock(partitions=1, **{"records.side_effect": damage})
    monkeypatch.setattr(restore, "BackupReader", MagicMock(side_effect=damage if on_opening else [reader]))
    monkeypatch.setattr(restore, "chosen_backup", lambda *_: SimpleNamespace(id="B", newest=MagicMock()))
    monkeypatch.setattr(restore, "ClusterAccess", lambda *_: nullcontext())
    for name in ("_check", "_begin", "ClusterLink", "restore_properties"):
        monkeypatch.setattr(restore, name, MagicMock())
    error = CliRunner().invoke(restore.restore_command, [str(tmp_path)]).exception
    assert isinstance(error, DamagedRecord)
    assert str(tmp_path / "B" / "n2") in str(error)
    assert "--merge" in str(error)
    assert "start the node" not in str(error)
