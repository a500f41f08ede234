"""Runs `quorate up` as a user does, and follows its events."""

import signal
from pathlib import Path

from quorate_testing.processes import NodeProcess
from tests.support.processes.cluster import ENVIRONMENT, QUORATE


class UpProcess(NodeProcess):
    """A running `quorate up --json`."""

    def __init__(self, data: Path, port: int | None, *options: str, program=QUORATE) -> None:
        command = [*program, "up", "--json", "--data", str(data), "--partitions", "16", *options]
        command += [] if port is None else ["--port", str(port)]
        super().__init__(command, data.with_suffix(".log"), ENVIRONMENT)
        self.start()

    def __enter__(self) -> UpProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.end(signal.SIGTERM)

    def end(self, number: signal.Signals = signal.SIGINT) -> int:
        if self.running:
            self.send_signal(number)
        return self.wait_until_gone()
