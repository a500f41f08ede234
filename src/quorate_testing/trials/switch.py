"""An Ethernet switch in user space that can delay frames, for kernels without netem.

Each port is a TAP device, served on the trial's event loop. The switch learns addresses, floods frames for unknown
ones, and forwards delayed frames when they are due. A port's frames stay in order while its delay is unchanged.

The queue is bounded, and excess frames are dropped, as on any switch. Rejected: packet filter queues (they need another
library, and slow down every packet), and a proxy for each pair of nodes (proxies see connections, so they cannot drop
packets).
"""

import asyncio
import fcntl
import os
import struct
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from quorate_testing.trials.ground import CommandFailed

TUN_DEVICE: Final = Path("/dev/net/tun")
DELAYED_FRAMES_MAX: Final = 20_000
"""Maximum number of delayed frames on all ports together."""
QUEUE_S: Final = 0.1
"""With a limited bandwidth, a frame that would wait longer than this is dropped."""
FRAME_BYTES_MAX: Final = 2_048
FRAMES_PER_TURN: Final = 64
"""Maximum number of frames to read from one port in one iteration of the loop."""
NAME_BYTES_MAX: Final = 15
_TUNSETIFF: Final = 0x400454CA
_TAP_WITHOUT_HEADER: Final = 0x0002 | 0x1000
_ADDRESS_BYTES: Final = 6
_MULTICAST: Final = 0x01


class Switch:
    """A switch with numbered ports. It needs a running event loop."""

    def __init__(self, bytes_per_s: float = inf) -> None:
        """`bytes_per_s` is the bandwidth from each port to each other one."""
        self._bytes_per_s = bytes_per_s
        self._free_s: dict[tuple[int, int], float] = {}
        """When the last frame from each source to each target will have passed."""
        self._loop = asyncio.get_running_loop()
        self._files_by_port: dict[int, int] = {}
        self._ports_by_address: dict[bytes, int] = {}
        self._delays_s: dict[tuple[int, int], float] = {}
        """The delay for each (source, target)."""
        self._delayed_frame_count = 0
        self._closed = False

    def add(self, port: int, name: str) -> None:
        """Create the TAP device `name` as a port. Raises `CommandFailed` if that is not possible here."""
        self.attach(port, _open_tap(name))

    def attach(self, port: int, file: int) -> None:
        """Read frames from `file` from now on, and write frames to it. `close` closes it."""
        assert port not in self._files_by_port
        self._files_by_port[port] = file
        self._loop.add_reader(file, self._on_readable, port)

    def delay(self, port: int, delay_ms: float, target: int | None = None) -> None:
        """Delay frames from `port` to `target`, or to all ports, by `delay_ms`. 0 removes the delay."""
        assert port in self._files_by_port
        for other in self._files_by_port if target is None else (target,):
            self._delays_s[port, other] = delay_ms / 1000

    def close(self) -> None:
        """Close all devices, which removes them. Idempotent."""
        self._closed = True
        for file in self._files_by_port.values():
            self._loop.remove_reader(file)
            os.close(file)
        self._files_by_port.clear()

    def _on_readable(self, port: int) -> None:
        # A device that is down, or gone with its namespace, cannot be read.
        with suppress(OSError):
            for _ in range(FRAMES_PER_TURN):
                self._on_frame(port, os.read(self._files_by_port[port], FRAME_BYTES_MAX))

    def _on_frame(self, source: int, frame: bytes) -> None:
        self._ports_by_address[frame[_ADDRESS_BYTES : 2 * _ADDRESS_BYTES]] = source
        known = None if frame[0] & _MULTICAST else self._ports_by_address.get(frame[:_ADDRESS_BYTES])
        for target in self._files_by_port if known is None else (known,):
            if target == source:
                continue
            now_s = self._loop.time()
            wait_s = max(0.0, self._free_s.get((source, target), 0.0) - now_s)
            if wait_s > QUEUE_S:
                continue
            wait_s += len(frame) / self._bytes_per_s
            self._free_s[source, target] = now_s + wait_s
            delay_s = wait_s + self._delays_s.get((source, target), 0.0)
            if not delay_s:
                self._forward(target, frame)
            elif self._delayed_frame_count < DELAYED_FRAMES_MAX:
                self._delayed_frame_count += 1
                self._loop.call_at(now_s + delay_s, self._forward_delayed_frame, target, frame)

    def _forward_delayed_frame(self, target: int, frame: bytes) -> None:
        self._delayed_frame_count -= 1
        if not self._closed:
            self._forward(target, frame)

    def _forward(self, target: int, frame: bytes) -> None:
        # A device with a full queue drops frames, as real hardware does.
        with suppress(OSError):
            os.write(self._files_by_port[target], frame)


def _open_tap(name: str) -> int:
    assert len(name) <= NAME_BYTES_MAX
    try:
        file = os.open(TUN_DEVICE, os.O_RDWR | os.O_NONBLOCK)
    except OSError as error:
        raise CommandFailed(f"cannot open {TUN_DEVICE}: {error.strerror}") from None
    try:
        fcntl.ioctl(file, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TAP_WITHOUT_HEADER))
    except OSError as error:
        os.close(file)
        raise CommandFailed(f"cannot make the TAP device {name}: {error.strerror}") from None
    return file
