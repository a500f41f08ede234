"""Runs the examples of a page, and compares their output with the page's.

A `console` block is a transcript. A `python` block is a program if a block with its output follows. An `sh` block must
succeed, and a `shell` block is not run. Contexts, ids and times differ from run to run and are masked.
"""

import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S
from tests.support.processes.patience import PATIENT_CLIENTS
from tests.support.project.documents import code_blocks
from tests.support.project.programs import require_programs

MASKS = (
    (r"\bAZ[\w-]{14,}", "CONTEXT"),
    (r"\b[0-9a-f]{8}-[0-9a-f]+\b", "REQUEST"),
    (r"\b[0-9a-f]{16}\b", "HASH"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
    (r"\w{3}, \d\d \w{3} \d{4} [\d:]{8} GMT", "DATE"),
)
PRELUDE = 'exec 2>&1; redis-cli() { command redis-cli --no-raw "$@"; }\n'
"""Makes the output of a script look as it does in a terminal."""


class Terminal(NamedTuple):
    """Where a reader types the examples."""

    base_port: int
    folder: Path
    bin: Path
    """The folder with the reader's `python` and `quorate`."""


def on_ports_of(text: str, base_port: int) -> str:
    """`text` with the default ports (7401, 7602, …) moved to those of the cluster under test."""
    return re.sub(r"\b7([456]0\d)\b", lambda found: str(base_port + int(found[1]) - 400), text)


def steps(block: str) -> list[tuple[str, str]]:
    """The commands of a transcript, each with the output that it shows."""
    found = re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.MULTILINE)
    assert "".join(f"$ {command}\n{output}" for command, output in found) == block, "nothing is left out"
    return found


def mask_variable_parts(text: str) -> list[str]:
    """The lines of `text` that are not blank, without the parts that differ from run to run."""
    for pattern, mask in MASKS:
        text = re.sub(pattern, mask, text)
    text = re.sub("─+", "─", text)
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def shell(terminal: Terminal, script: str) -> str:
    """Run a script that must succeed, and return its output."""
    if "redis-cli" in script:
        require_programs("redis-cli")
    done = subprocess.run(
        ["bash", "-c", PRELUDE + script],
        cwd=terminal.folder,
        env={
            **ENVIRONMENT,
            "PATH": f"{terminal.bin}:{os.environ['PATH']}",
            "QUORATE_NODE": f"127.0.0.1:{terminal.base_port + 1}",
        },
        stdout=subprocess.PIPE,
        timeout=EVENT_TIMEOUT_S,
        check=False,
        text=True,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


def check_transcript(terminal: Terminal, block: str) -> None:
    found = steps(on_ports_of(block, terminal.base_port))
    outputs = shell(terminal, "".join(f"{command}\nprintf '\\036'\n" for command, _ in found)).split("\036")
    for (command, shown), output in zip(found, outputs[:-1], strict=True):
        expected, actual = mask_variable_parts(shown), mask_variable_parts(output)
        if output.startswith("HTTP/"):  # The pages leave out irrelevant headers.
            headers = mask_variable_parts(output.partition("\n\n")[0])[1:]
            actual = [line for line in actual if line in expected or line not in headers]
            expected, actual = sorted(expected), sorted(actual)
        assert actual == expected, command


def check_program(terminal: Terminal, program: str, shown: str) -> None:
    done = subprocess.run(
        [terminal.bin / "python", "-c", PATIENT_CLIENTS + on_ports_of(program, terminal.base_port)],
        capture_output=True, timeout=EVENT_TIMEOUT_S, check=False, text=True, env=ENVIRONMENT,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    assert mask_variable_parts(done.stdout) == mask_variable_parts(shown), program


def check_page(terminal: Terminal, page: Path) -> None:
    found = code_blocks(page)
    for (language, text), following in zip(found, [*found[1:], None], strict=True):
        if language == "console":
            check_transcript(terminal, text)
        elif language == "python" and following and not following[0]:
            check_program(terminal, text, following[1])
        elif language == "python":
            assert "print(" not in text, "show the output of this program"
        elif language == "sh":
            shell(terminal, f"set -e\n{text}")
