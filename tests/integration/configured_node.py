"""A single node whose configuration file a test can change."""

import http.client
import os
import signal
from pathlib import Path

from tests.support.processes.cluster import EVENT_TIMEOUT_S, QUORATE, NodeProcess, free_base_port
from tests.support.processes.settled import eventually


class ConfiguredNode:
    """A node with a configuration file."""

    def __init__(self, path: Path, *flags: str) -> None:
        self.path = path / "n1.toml"
        base = free_base_port()
        listen = {"client": base + 1, "http": base + 101, "peer": base + 201}
        self.http_address = f"127.0.0.1:{listen['http']}"
        self.client_address = f"127.0.0.1:{listen['client']}"
        self._listen_settings = "".join(f'{what}_listen = "127.0.0.1:{port}"\n' for what, port in listen.items())
        self.path.touch(0o600)
        self.write("")
        command = [*QUORATE, "start", "--data", str(path / "n1"), "--config", str(self.path), "--attached", *flags]
        self.process = NodeProcess(command, path / "n1.log")

    def write(self, more: str) -> None:
        self.path.write_text(self._listen_settings + more)

    def reload(self, more: str, expected: str) -> None:
        """Change the file, and wait until the log says `expected`."""
        self.write(more)
        os.kill(self.process.pid, signal.SIGHUP)
        eventually(f"the log says {expected}", lambda: expected in self.process.log())

    def put(self, size: int, host: str = "") -> int:
        """Put a value of this size; returns the status."""
        connection = http.client.HTTPConnection(self.http_address, timeout=EVENT_TIMEOUT_S)
        headers = {"Host": host} if host else {}
        connection.request("PUT", "/v1/buckets/b/keys/k", b"v" * size, headers)
        status = connection.getresponse().status
        connection.close()
        return status
