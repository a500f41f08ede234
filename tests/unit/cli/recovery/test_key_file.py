"""Key files of encrypted backups."""

import json
from contextlib import nullcontext

import pytest

from quorate.base.errors import CallerError
from quorate.cli.main import run
from quorate.cli.recovery.key_file import read_keys

DIGITS = "ab" * 32


def test_a_new_key_file_is_private(tmp_path, capsys):
    path = tmp_path / "backup.key"
    assert run(["backup", "new-key", str(path), "--json"]) == 0
    assert [key.id for key in read_keys(path)] == [json.loads(capsys.readouterr().out)["key_id"]]
    assert path.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("text", [DIGITS, f"\ufeff# from Windows\r\n\r\n {DIGITS.upper()} # old"])
def test_a_new_key_follows_the_earlier_ones(text, tmp_path):
    path = tmp_path / "backup.key"
    path.touch(0o600)
    path.write_text(text, "utf-8")
    assert run(["backup", "new-key", str(path)]) == 0
    old, new = read_keys(path)
    assert old.secret.hex() == DIGITS != new.secret.hex()


@pytest.mark.parametrize(
    "content", [b"a passphrase", DIGITS[1:].encode(), DIGITS.encode("utf-16"), f"{DIGITS}\nab".encode()]
)
def test_another_kind_of_file_is_neither_used_nor_changed_nor_quoted(content, tmp_path, capsys):
    path = tmp_path / "file"
    path.write_bytes(content)
    with pytest.raises(CallerError, match=r"64 hexadecimal digits|not UTF-8"):
        read_keys(path)
    assert run(["backup", "new-key", str(path)]) == 1
    assert path.read_bytes() == content
    assert DIGITS[:16] not in capsys.readouterr().err


@pytest.mark.parametrize("name", ["empty", "missing", ".", DIGITS])
def test_a_file_without_a_key_does_not_mean_no_encryption(name, tmp_path):
    (tmp_path / "empty").touch()
    with pytest.raises(CallerError) as raised:
        read_keys(tmp_path / name)
    assert DIGITS not in str(raised.value)


@pytest.mark.parametrize(("mode", "is_refused"), [(0o600, False), (0o640, False), (0o644, True)])
def test_a_key_file_that_all_users_can_read_is_refused(mode, is_refused, tmp_path, capsys):
    path = tmp_path / "backup.key"
    path.write_text(DIGITS)
    path.chmod(mode)
    with pytest.raises(CallerError, match="chmod o-r") if is_refused else nullcontext():
        read_keys(path)
    assert run(["backup", "new-key", str(path)]) == is_refused
    assert (path.read_text() == DIGITS, "chmod o-r" in capsys.readouterr().err) == (is_refused, is_refused)
