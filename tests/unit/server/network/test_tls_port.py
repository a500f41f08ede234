"""A port that distinguishes clients with TLS from those without: which are served, and which time out."""

import asyncio
import errno
import os
import socket
import ssl
from collections import Counter
from collections.abc import Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
import uvloop

from quorate.base.admission.fair_queue import FairQueue
from quorate.base.limits import MIB
from quorate.server.configuration import NodeConfiguration
from quorate.server.network import intake, tls_port, tls_stream
from quorate.server.network.certificates import read_certificate
from quorate.server.network.client_ports import NO_TLS_ERRORS_BY_PROTOCOL, AcceptedClients, Listener, Port
from tests.support.processes.certificates import Authority
from tests.support.protocols.fake_store import FakeClock, FakeScheduler
from tests.support.protocols.tls_client import TlsClient

HOST = "127.0.0.1"
EVENT_TIMEOUT_S = 20.0


class Echo(asyncio.Protocol):
    """An echo protocol. After "p", it stops reading."""

    def __init__(self, paused: asyncio.Event, lost: asyncio.Event) -> None:
        self._paused = paused
        self._lost = lost

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost.set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport: Any = transport

    def data_received(self, data: bytes) -> None:
        if data == b"p":
            self.transport.pause_reading()
            self._paused.set()
        else:
            self.transport.write(data)


class ListenerWithoutDescriptors(socket.socket):
    """A listening socket whose first `accept` fails for lack of a file descriptor."""

    refused = False

    def accept(self) -> tuple[socket.socket, Any]:
        if not self.refused:
            self.refused = True
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return super().accept()


class EchoPort:
    """An echo server behind a port with TLS, with methods that connect to it."""

    def __init__(self, path: Path) -> None:
        authority = Authority(path / "ca.pem")
        authority.issue(path / "n.pem", HOST)
        self.context = authority.context()
        self._server_context = read_certificate(NodeConfiguration(tls_certificate=str(path / "n.pem"))).context
        self.paused = asyncio.Event()
        self.lost = asyncio.Event()
        self.echo: Echo
        """The protocol object of the last client."""
        self.event_counts: Counter[str] = Counter()
        self.listener: socket.socket
        self.port: Port

    def run(self, work: Coroutine[Any, Any, None], listener: type[socket.socket] = socket.socket) -> None:
        async def within() -> None:
            self.listener = listener(socket.AF_INET, socket.SOCK_STREAM)
            self.listener.bind((HOST, 0))
            self.listener.listen()
            self.listener.setblocking(False)
            certificate = SimpleNamespace(context=self._server_context)
            tls = self.settings = SimpleNamespace(certificate=certificate, optional=False)
            clients = AcceptedClients("redis", self._make_echo, 2, tls, lambda event: self.event_counts.update([event]))
            self.port = Port(Listener("client", self.listener), clients, FairQueue(FakeClock(), FakeScheduler(), None))
            try:
                async with asyncio.timeout(EVENT_TIMEOUT_S):
                    await work
            finally:
                self.port.close()

        uvloop.run(within())

    def _make_echo(self) -> Echo:
        self.echo = Echo(self.paused, self.lost)
        return self.echo

    async def connect(self, tls: bool = False) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        number = self.listener.getsockname()[1]
        return await asyncio.open_connection(HOST, number, ssl=self.context if tls else None)

    async def echoes(self, tls: bool) -> bool:
        reader, writer = await self.connect(tls)
        writer.write(b"hello")
        answer = await reader.read(5)
        writer.close()
        return answer == b"hello"


@pytest.fixture
def ground(tmp_path: Path) -> EchoPort:
    """An echo server behind a port that supports TLS."""
    return EchoPort(tmp_path)


def test_tls_and_plain_clients_are_both_served_if_tls_is_optional(ground: EchoPort) -> None:
    async def work() -> None:
        assert await ground.echoes(tls=True)
        reader, writer = await ground.connect()
        writer.write(b"hello")
        assert await reader.read() == NO_TLS_ERRORS_BY_PROTOCOL["redis"]
        ground.settings.optional = True
        assert await ground.echoes(tls=False)
        assert await ground.echoes(tls=True)
        assert ground.event_counts == {"clients_without_tls_refused": 1}

    ground.run(work())


def test_the_tls_port_drops_the_oldest_stalled_handshake_to_admit_a_new_client(ground: EchoPort) -> None:
    async def work() -> None:
        silent = [await ground.connect() for _ in range(2)]
        half, writer = await ground.connect()
        writer.write(b"\x16\x03\x01")
        assert await silent[0][0].read() == b"", "the oldest"
        assert await ground.echoes(tls=True)
        assert await silent[1][0].read() == b""
        assert not half.at_eof()

    ground.run(work())


def test_the_input_of_a_tls_client_stays_in_the_kernel_while_reading_is_paused(ground: EchoPort) -> None:
    async def work() -> None:
        reader, writer = await ground.connect(tls=True)
        writer.write(b"p")
        await ground.paused.wait()
        writer.write(bytes(4 * MIB))
        transport = ground.echo.transport
        with socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno())) as same_socket:
            first_bytes = same_socket.recv(100, socket.MSG_PEEK)
            for _ in range(20):  # Meanwhile others are served.
                assert await ground.echoes(tls=True)
            assert same_socket.recv(100, socket.MSG_PEEK) == first_bytes
        transport.resume_reading()
        assert await reader.readexactly(4 * MIB) == bytes(4 * MIB)

    ground.run(work())


def test_a_closing_alert_is_reported_only_once_the_protocol_reads_again(ground: EchoPort) -> None:
    async def work() -> None:
        with socket.create_connection(ground.listener.getsockname(), EVENT_TIMEOUT_S) as connection:
            client = await asyncio.to_thread(TlsClient, connection, ground.context)
            client.write(b"p")
            client.half_close("alert")
            await ground.paused.wait()
            transport = ground.echo.transport
            transport.write(b"late")
            transport.resume_reading()
            assert await asyncio.to_thread(client.read_all) == b"late"

    ground.run(work())


def test_a_closing_alert_after_the_servers_close_does_not_cut_the_reply_short(ground: EchoPort) -> None:
    async def work() -> None:
        with socket.create_connection(ground.listener.getsockname(), EVENT_TIMEOUT_S) as connection:
            client = await asyncio.to_thread(TlsClient, connection, ground.context)
            client.write(b"p")
            client.flush()
            await ground.paused.wait()
            transport = ground.echo.transport
            transport.write(bytes(MIB))
            transport.close()
            assert await ground.echoes(tls=True)
            client.half_close("alert")
            assert await asyncio.to_thread(client.read_all) == bytes(MIB)
            await ground.lost.wait()

    ground.run(work())


def test_a_client_that_never_confirms_the_close_is_dropped(ground: EchoPort, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_stream, "CLIENT_GOODBYE_TIMEOUT_MS", 50)

    async def work() -> None:
        with socket.create_connection(ground.listener.getsockname(), EVENT_TIMEOUT_S) as connection:
            client = await asyncio.to_thread(TlsClient, connection, ground.context)
            client.write(b"p")
            client.flush()
            await ground.paused.wait()
            ground.echo.transport.close()
            await ground.lost.wait()
            assert client.read_all() == b""

    ground.run(work())


def test_a_closed_connection_waits_for_a_client_that_keeps_reading(ground: EchoPort) -> None:
    async def work() -> None:
        reader, writer = await ground.connect(tls=True)
        writer.write(b"p")
        await ground.paused.wait()
        transport = ground.echo.transport
        transport.write(bytes(32 * MIB))
        with patch.object(asyncio.get_running_loop(), "call_later") as call_later:
            transport.close()
            await reader.readexactly(16 * MIB)
            _, on_timeout = call_later.call_args.args
            on_timeout()
        assert await reader.read() == bytes(16 * MIB)

    ground.run(work())


def test_a_damaged_record_ends_the_connection(ground: EchoPort) -> None:
    async def work() -> None:
        with socket.create_connection(ground.listener.getsockname(), EVENT_TIMEOUT_S) as connection:
            client = await asyncio.to_thread(TlsClient, connection, ground.context)
            client.flush()
            connection.sendall(b"\x17\x03\x03\x00\x20" + bytes(32))
            with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
                await asyncio.to_thread(client.read_all)
            await ground.lost.wait()

    ground.run(work())


@pytest.mark.parametrize("beginning", [b"", b"\x16\x03\x01"])
def test_a_handshake_has_a_time_limit(ground: EchoPort, beginning: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_port, "CLIENT_HANDSHAKE_TIMEOUT_MS", 50)

    async def work() -> None:
        reader, writer = await ground.connect()
        writer.write(beginning)
        assert await reader.read() == b""
        assert ground.event_counts == {"client_handshakes_failed": 1}

    ground.run(work())


def test_clients_wait_while_there_are_too_many_open_files(
    ground: EchoPort, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(intake, "_FAILURE_PAUSE_S", 0.05)

    async def work() -> None:
        assert await ground.echoes(tls=True)

    ground.run(work(), ListenerWithoutDescriptors)
    assert "not accepting clients for one second: Too many open files" in caplog.text


def test_closing_the_tls_port_ends_unfinished_handshakes_but_not_established_connections(ground: EchoPort) -> None:
    async def work() -> None:
        reader, writer = await ground.connect(tls=True)
        silent, _ = await ground.connect()
        writer.write(b"a")
        assert await reader.read(1) == b"a"
        ground.port.close()
        assert await silent.read() == b""
        writer.write(b"b")
        assert await reader.read(1) == b"b", "who is served goes on"

    ground.run(work())


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion:DeprecationWarning")
def test_old_versions_of_tls_are_refused(ground: EchoPort) -> None:
    ground.context.minimum_version = ssl.TLSVersion.TLSv1
    ground.context.maximum_version = ssl.TLSVersion.TLSv1_1
    ground.context.set_ciphers("ALL:@SECLEVEL=0")

    async def work() -> None:
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await ground.connect(tls=True)

    ground.run(work())
