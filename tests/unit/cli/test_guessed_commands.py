"""A command that a new user is likely to guess either works, or gives an error that names the right one."""

from pathlib import Path

import click
import pytest

from quorate import __version__
from quorate.cli.common.options import Duration
from quorate.cli.main import run


@pytest.mark.parametrize(
    ("line", "code", "shown"),
    [
        ("help", 0, "Exit codes"),
        ("help put", 0, "Usage: quorate put"),
        ("help bucket set", 0, "Usage: quorate bucket set"),
        ("version", 0, __version__),
        ("set carts alice milk", 2, "'put'"),
        ("GET carts alice", 2, "'get'"),
        ("bucket create carts", 2, "quorate bucket set"),
        ("backup verfy", 2, "quorate backup verify"),
        ("backup lsit /backups", 2, "quorate backup list"),
        ("backup restore /backups", 2, "quorate restore"),
        ("get carts", 2, "Missing argument 'KEY'"),
        ("put carts alice milk --ttl soon", 2, "1h30m"),
        ("keys carts --limit 0", 2, "x>=1"),
    ],
)
def test_a_commonly_guessed_command_works_or_suggests_the_right_one(
    line: str, code: int, shown: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(line.split()) == code
    assert shown in "".join(capsys.readouterr())


@pytest.mark.parametrize("folder", ["backups", "nightly", "./verfy", "lists"])
def test_an_argument_that_is_not_a_subcommand_is_taken_as_a_backup_folder(
    folder: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lists").mkdir()
    assert run(["backup", folder, "--help"]) == 0
    assert "Usage: quorate backup create" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0", 0), ("90", 90), ("0s", 0), ("100s", 100), ("1.5m", 90), ("1h30m", 5400), ("2w", 1209600)],
)
def test_a_duration_can_be_given_in_seconds_or_with_a_unit(text: str, seconds: int) -> None:
    assert Duration().convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["", "h", "1x", "1h30", "-1h", "0.5s", "500ms", "1 h", "2d"])
def test_invalid_durations_are_refused(text: str) -> None:
    with pytest.raises(click.BadParameter):
        Duration(click.IntRange(0, 86_400)).convert(text, None, None)
