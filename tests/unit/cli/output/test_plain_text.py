"""Users' text stays text in terminals and in suggested commands, and saved files are read as editors show them."""

import io
import json
import os
import subprocess

import pytest

from quorate.base.errors import CallerError
from quorate.base.plain_text import printable_json, quote_operands
from quorate.base.saved_text import decode_saved_text
from quorate.cli.common.options import confirm
from quorate.cli.main import run
from quorate.cli.output.tables import show_document, show_line, show_table
from quorate.dynamo.ring.buckets import needs_consensus_message

HOSTILE_NAMES = [
    "a b;c",
    "it's",
    "$HOME",
    "[/red]",
    ":smile:",
    "\x1b[2J",
    "\x9b1m",
    "a\nb",
    "\u202eabc",
    "\udcff",
    "zoë",
]


def test_suggested_arguments_are_quoted_so_that_a_shell_reads_them_unchanged() -> None:
    script = f"printf '%s\\0' {quote_operands(*HOSTILE_NAMES)}"
    printed = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
    assert printed.split(b"\0")[:-1] == [os.fsencode(name) for name in HOSTILE_NAMES]
    assert script.isprintable()
    assert "`quorate bucket set -- '-a b' conflicts=none`" in needs_consensus_message(b"-a b")


def test_output_has_no_control_characters_and_no_markup(capsys: pytest.CaptureFixture[str]) -> None:
    for name in HOSTILE_NAMES:
        show_line(name)
    show_table(["[bold]name"], [[name] for name in HOSTILE_NAMES])
    show_document({"names": HOSTILE_NAMES}, False, lambda document: print(*document["names"]))
    run(["get", "b", "k", "\x1b[2J"])
    shown = "".join(capsys.readouterr())
    assert shown.replace("\n", "").isprintable()
    assert (shown.count("[/red]"), shown.count(":smile:"), shown.count("[bold]")) == (3, 3, 1)


def test_a_question_has_no_control_characters(capsys, monkeypatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    confirm(f"Delete {' '.join(HOSTILE_NAMES)}?")
    assert capsys.readouterr().err.replace("\n", "").isprintable()


def test_escaped_json_output_parses_to_the_same_document() -> None:
    text = printable_json(json.dumps(HOSTILE_NAMES, ensure_ascii=False))
    assert text.isprintable()
    assert json.loads(text) == HOSTILE_NAMES


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_saved_file_decodes_to_the_same_text_with_any_line_ending(encoding: str, end: str) -> None:
    assert decode_saved_text(f"name = 'zoë'{end}n = 3{end}".encode(encoding)) == "name = 'zoë'\nn = 3\n"


@pytest.mark.parametrize(("text", "encoding"), [("a", "utf-16"), ("a", "utf-16-le"), ("a", "utf-32"), ("ë", "cp1252")])
def test_a_saved_file_in_another_encoding_is_refused(text: str, encoding: str) -> None:
    with pytest.raises(CallerError, match="UTF-8"):
        decode_saved_text(text.encode(encoding))
