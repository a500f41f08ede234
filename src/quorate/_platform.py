"""The calls and files that differ between operating systems, each with a portable fallback.

No other module may use them (`tests/unit/repository/test_platform_rule.py`). Each function looks for the feature, not
for the name of the system: conda's Python lacks some calls on Linux too, and a container may have no `/proc` or
`/dev/shm`.

A fallback gives the same guarantee as the Linux call, or reports that it does not know. Only optimisations are skipped
silently.
"""

import errno
import fcntl
import os
import resource
import select
import shutil
import signal
import socket
import struct
import sys
import tempfile
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

MEMORY_FOLDER: Final = Path("/dev/shm")
MEMORY_FILE_BYTES_MAX: Final = 8_192
_CGROUP_ROOT: Final = Path("/sys/fs/cgroup")
_OWN_CGROUPS_FILE: Final = Path("/proc/self/cgroup")
_OWN_DESCRIPTORS_FOLDER: Final = Path("/proc/self/fd")
_OWN_THREADS_FOLDER: Final = Path("/proc/self/task")
_OWN_SCHEDULING_FILE: Final = Path("/proc/thread-self/schedstat")
_NOT_SUPPORTED_ERRNOS: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY})
_PR_SET_PDEATHSIG: Final = 1
_TCP_COUNTS: Final = struct.Struct("=2xB33xI60xI44xI4xI48xQI")
"""tcpi_retransmits, tcpi_retrans, tcpi_total_retrans, tcpi_min_rtt, tcpi_data_segs_out, tcpi_bytes_retrans and
tcpi_dsack_dups."""
_TCP_SYN_RECEIVED: Final = "03"
_HUGE_PAGE_SETTINGS_FOLDER: Final = Path("/sys/kernel/mm/transparent_hugepage")
_HUGE_PAGE_BYTES: Final = 2 << 20
_HUGE_PAGES_MAX: Final = 64
_MADV_COLLAPSE: Final = 25
_TIME_ERROR: Final = 5
"""What adjtimex(2) returns if the clock is not synchronised."""
_TIMEX_BYTES: Final = 512
"""A buffer size that fits the argument of adjtimex(2) on any machine."""


# Disks.


def sync_file(descriptor: int) -> None:
    """Make a file or directory survive a power cut. Raises `OSError`."""
    os.fsync(descriptor)
    flush_drive(descriptor)


def sync_data(descriptor: int) -> None:
    """Like `sync_file`, but the file's timestamps may be lost. This is how RocksDB syncs its log."""
    getattr(os, "fdatasync", os.fsync)(descriptor)
    flush_drive(descriptor)


def flush_drive(descriptor: int) -> None:
    """Complete every earlier fsync(2) on the drive of this file or directory. Raises `OSError`.

    On macOS, fsync(2) leaves the data in the drive's cache, and only F_FULLFSYNC flushes that cache.
    """
    command = getattr(fcntl, "F_FULLFSYNC", None)
    if command is not None:
        try:
            fcntl.fcntl(descriptor, command)
        except OSError as error:
            if error.errno not in _NOT_SUPPORTED_ERRNOS:  # Network file systems offer only fsync(2).
                raise


def drop_from_page_cache(descriptor: int) -> None:
    """Free the memory that caches a synced file, where the system supports that."""
    advise = getattr(os, "posix_fadvise", None)
    advice = getattr(os, "POSIX_FADV_DONTNEED", None)
    if advise is not None and advice is not None:
        with suppress(OSError):
            advise(descriptor, 0, 0, advice)


def file_system_type(path: Path) -> str:
    """The type of the file system that holds `path`, as mount(8) names it; empty if unknown."""
    device = path.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    with suppress(OSError):
        for line in Path("/proc/self/mountinfo").read_text().splitlines():
            mount, _, source = line.partition(" - ")
            if mount.split()[2] == number:
                return source.split()[0]
    return ""


# Files in memory.


class MemoryFile:
    """A small private file that survives its process, but not a restart of the machine.

    `path` is in `MEMORY_FOLDER`, which macOS lacks. A file on disk is not suitable, because restoring a snapshot of the
    disk would bring it back.
    """

    def __init__(self, path: Path) -> None:
        """Create the file, or replace it. Raises `OSError`."""
        remove_memory_file(path)
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
        self.write: Callable[[bytes, int], object] = partial(os.pwrite, self._descriptor)
        """Overwrites the file's content at an offset. Raises `OSError`."""

    def close(self) -> None:
        """Close the file without removing it."""
        os.close(self._descriptor)


def read_memory_file(path: Path) -> bytes:
    """The content of a `MemoryFile`. Empty if it is missing or belongs to another user."""
    with suppress(OSError), os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW), "rb") as file:
        if os.fstat(file.fileno()).st_uid == os.getuid():
            return file.read(MEMORY_FILE_BYTES_MAX)
    return b""


def remove_memory_file(path: Path) -> None:
    """Remove a `MemoryFile`, if there is one and this user may."""
    with suppress(OSError):
        path.unlink()


def names_stdout(path: Path) -> bool:
    return str(path) in ("-", "/dev/stdout", "/dev/fd/1")


def names_descriptor(path: Path) -> bool:
    """True if `path` names an open descriptor, such as /dev/stdin. No file can be created in the folder of such a
    path."""
    return str(path.parent) in ("/dev", "/dev/fd")


def pass_as_files(contents: Sequence[bytes], read: Callable[..., object]) -> None:
    """Call `read` with one path for each of `contents`, for a library that accepts only paths. Raises `OSError`.

    Each content is at most 4 KiB, and is read once. The paths name pipes, which need no writable folder. If `read`
    cannot use those, it is called again with private temporary files, so encrypt any secret.
    """
    with suppress(OSError), ExitStack() as stack:
        paths = []
        for content in contents:
            reading, writing = os.pipe()
            stack.callback(os.close, reading)
            with os.fdopen(writing, "wb") as pipe:
                pipe.write(content)
            paths.append(f"/dev/fd/{reading}")
        read(*paths)
        return
    with tempfile.TemporaryDirectory(prefix="quorate-") as folder:
        files = [Path(folder, str(number)) for number in range(len(contents))]
        for file, content in zip(files, contents, strict=True):
            file.write_bytes(content)
        read(*map(str, files))


# Threads and processes.


def lower_thread_priority(niceness: int) -> None:
    """Lower the priority of the calling thread, where threads have their own priorities."""
    # On other systems, the id of a thread may be the id of an unrelated process.
    with suppress(OSError):
        if _OWN_THREADS_FOLDER.is_dir():
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), niceness)


def lower_priority_of_threads(name_prefix: str, niceness: int) -> int:
    """Like `lower_thread_priority`, for this process's threads whose names have this prefix. Returns their number."""
    lowered = 0
    with suppress(OSError):
        for thread in sorted(_OWN_THREADS_FOLDER.iterdir()):
            with suppress(OSError):  # The thread has ended.
                if (thread / "comm").read_text().startswith(name_prefix):
                    os.setpriority(os.PRIO_PROCESS, int(thread.name), niceness)
                    lowered += 1
    return lowered


class RunQueueClock:
    """Counts the time for which the thread that created it was ready to run, but had no core.

    It stands still where the system does not report that time, and after `close`.
    """

    def __init__(self, path: Path = _OWN_SCHEDULING_FILE) -> None:
        import ctypes  # noqa: PLC0415 - slow to import, and rarely needed

        self._descriptor = -1
        self._buffer = ctypes.create_string_buffer(96)
        self._seconds = 0.0
        with suppress(OSError, AttributeError):
            # `os.pread` would release the GIL, and getting it back from a busy thread takes milliseconds.
            self._pread = ctypes.PyDLL(None).pread
            self._arguments = (self._buffer, ctypes.c_size_t(len(self._buffer)), ctypes.c_long(0))
            self._descriptor = os.open(path, os.O_RDONLY)

    def seconds(self) -> float:
        if self._descriptor >= 0 and self._pread(self._descriptor, *self._arguments) > 0:
            self._seconds = int(self._buffer.value.split()[1]) / 1e9
        return self._seconds

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def die_with_parent() -> None:
    """Have the kernel kill this process when its parent exits, even while it is stopped by SIGSTOP.

    Only Linux supports this, so the caller must also watch a pipe from its parent.
    """
    prctl = _load_c_function("prctl")
    if prctl is not None:
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def start_method() -> Literal["fork", "spawn"]:
    """The fastest safe way for `multiprocessing` to start a process. The libraries of macOS can crash after a fork."""
    import multiprocessing  # noqa: PLC0415 - slow to import, and rarely needed

    return "spawn" if multiprocessing.get_all_start_methods()[0] == "spawn" else "fork"


# Resources.


def usable_cores() -> int:
    """The number of cores that this process may run on."""
    affinity = getattr(os, "sched_getaffinity", None)
    return len(affinity(0)) if affinity is not None else os.cpu_count() or 1


def processor_name() -> str:
    """The model of the processor, or its architecture if the model is unknown."""
    with suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text(errors="replace").splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return os.uname().machine


def deleted_open_file(path: Path) -> Path | None:
    """A path by which a deleted file can be read while this process has it open. None if there is none."""
    with suppress(OSError):
        for descriptor in _OWN_DESCRIPTORS_FOLDER.iterdir():
            with suppress(OSError):  # The descriptor was closed after it was listed.
                if str(descriptor.readlink()) == f"{path.resolve()} (deleted)":
                    return descriptor
    return None


def _control_groups(controller: str, root: Path, own_groups: Path) -> list[Path]:
    """The folders of this process's control group, and of all groups above that. `controller` is "" for cgroup v2."""
    own = Path()
    with suppress(OSError, ValueError):
        for line in own_groups.read_text().splitlines():
            _, controllers, group = line.split(":", 2)
            if controller in controllers.split(","):
                own = Path(group.lstrip("/"))
    return [root / controller / folder for folder in (own, *own.parents)]


def control_group_limits(root: Path = _CGROUP_ROOT, own_groups: Path = _OWN_CGROUPS_FILE) -> list[Path]:
    """The files that may limit this process's memory, in cgroup v2 and v1. Above `memory.high`, it is throttled."""
    files = (("", "memory.max"), ("", "memory.high"), ("memory", "memory.limit_in_bytes"))
    return [group / name for controller, name in files for group in _control_groups(controller, root, own_groups)]


def allowed_cores(root: Path = _CGROUP_ROOT, own_groups: Path = _OWN_CGROUPS_FILE) -> int:
    """The number of cores that this process can keep busy within the quotas of its control groups, at least 1."""
    cores = usable_cores()
    for controller, names in (("", ["cpu.max"]), ("cpu", ["cpu.cfs_quota_us", "cpu.cfs_period_us"])):
        for group in _control_groups(controller, root, own_groups):
            with suppress(OSError, ValueError):  # There is no such group, or no limit ("max").
                quota, period = [int(word) for name in names for word in (group / name).read_text().split()]
                if quota > 0:
                    cores = min(cores, quota // period)
    return max(1, cores)


def processor_ticks(pid: int | None) -> int | None:
    """The processor time that a process has used, in clock ticks (proc_pid_stat(5)). None if that is unknown."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        return int(fields[11]) + int(fields[12])
    except OSError, IndexError:
        return None


def memory_bytes(limits: Iterable[Path] | None = None) -> int:
    """The machine's memory, or the limit of this process's control group if that is lower."""
    found = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    for limit in control_group_limits() if limits is None else limits:
        with suppress(OSError, ValueError):  # There is no such group, or no limit ("max").
            found = min(found, int(limit.read_text()))
    return found


def peak_memory_bytes() -> int:
    """The most resident memory that this process has used."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def resident_bytes() -> int:
    """The memory that this process uses now. Without /proc, its peak."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
    except OSError:
        return peak_memory_bytes()


def use_huge_pages(settings: Path = _HUGE_PAGE_SETTINGS_FOLDER) -> int:
    """Move the code and data that this process uses now into huge pages, and return their number. Blocks.

    On an idle node, a request touches hundreds of small pages, and misses the processor's TLB for them. Memory that is
    mostly unused is not moved, and nothing is moved if the operator has turned huge pages off.
    """
    import ctypes  # noqa: PLC0415 - slow to import, and rarely needed

    try:
        is_off = "[never]" in (settings / "enabled").read_text()
        if is_off or int((settings / "hpage_pmd_size").read_text()) != _HUGE_PAGE_BYTES:
            return 0
        starts = _huge_page_starts(Path("/proc/self/maps").read_bytes())
        with Path("/proc/self/pagemap").open("rb", buffering=0) as pagemap:
            in_use = [start for start in starts if _is_mostly_resident(pagemap.fileno(), start)]
    except OSError:
        return 0
    madvise = _load_c_function("madvise")
    count = 0
    for start in in_use if madvise else ():
        if count < _HUGE_PAGES_MAX:
            count += madvise(ctypes.c_void_p(start), ctypes.c_size_t(_HUGE_PAGE_BYTES), _MADV_COLLAPSE) == 0
    return count


def _is_mostly_resident(pagemap: int, start: int) -> bool:
    """True if at least half of the huge page at `start` is in memory.

    mincore(2) would be simpler, but systemd's usual filter forbids it. The pagemap has 8 bytes for each page, whose
    sign bit means "present" (proc_pid_pagemap(5)).
    """
    pages = _HUGE_PAGE_BYTES // resource.getpagesize()
    entries = memoryview(os.pread(pagemap, 8 * pages, 8 * (start // resource.getpagesize()))).cast("q")
    return 2 * sum(entry < 0 for entry in entries) >= pages


def _huge_page_starts(maps: bytes) -> list[int]:
    """The addresses at which a huge page fits into the private data or the code in `maps` (proc_pid_maps(5))."""
    starts: list[int] = []
    for line in maps.splitlines():
        addresses, permissions, _ = line.split(b" ", 2)
        if permissions in (b"rw-p", b"r-xp"):
            start, end = [int(address, 16) for address in addresses.split(b"-")]
            starts += range(start + -start % _HUGE_PAGE_BYTES, end - _HUGE_PAGE_BYTES + 1, _HUGE_PAGE_BYTES)
    return starts


def allow_open_files(wanted: int) -> int:
    """Raise the limit of open files towards `wanted`. Returns how many may be open, at most `wanted`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    while limit > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
        except OSError, ValueError:
            # Retry with a lower limit: macOS reports no hard limit, but enforces kern.maxfilesperproc.
            limit = limit * 3 // 4
        else:
            return limit
    return soft


def clock_is_synchronised() -> bool | None:
    """Whether a time service keeps the clock right; None if the kernel cannot be asked."""
    import ctypes  # noqa: PLC0415 - slow to import, and rarely needed

    adjtimex = _load_c_function("adjtimex")
    state = -1 if adjtimex is None else int(adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES)))
    return None if state < 0 else state != _TIME_ERROR


def _load_c_function(name: str) -> Any:
    import ctypes  # noqa: PLC0415 - slow to import, and rarely needed

    with suppress(OSError):
        return getattr(ctypes.CDLL(None), name, None)
    return None


# Sockets.


def keep_alive(connection: socket.socket, interval_s: int, probes: int) -> None:
    """Probe an idle connection every `interval_s` seconds, and close it after `probes` unanswered probes."""
    idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # macOS uses the second name.
    set_socket_option(connection, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in ((idle, interval_s), ("TCP_KEEPINTVL", interval_s), ("TCP_KEEPCNT", probes)):
        if hasattr(socket, name):
            set_socket_option(connection, socket.IPPROTO_TCP, getattr(socket, name), value)


def peer_closed(descriptor: int) -> bool:
    """True if the kernel has received a reset or the end of the peer's stream.

    Without POLLRDHUP, unread bytes may hide the end of the stream.
    """
    ended = getattr(select, "POLLRDHUP", 0)
    poll = select.poll()
    poll.register(descriptor, ended or select.POLLIN)  # A reset is always reported.
    events = sum(found for _, found in poll.poll(0))
    return _at_end_of_stream(descriptor) if events == select.POLLIN else events != 0


def peer_reset(descriptor: int) -> bool:
    """True if the connection has ended in both directions, and not only the peer's stream."""
    borrowed = socket.socket(fileno=descriptor)
    try:
        borrowed.getpeername()
    except OSError:
        return True
    finally:
        borrowed.detach()
    return False


class TrafficAges(NamedTuple):
    """How long ago the kernel last saw each kind of traffic on a connection, whether or not the process has read it."""

    sent_ms: float
    data_ms: float
    """The age of the peer's last data."""
    packet_ms: float
    """The age of the peer's last packet: data, an acknowledgement or its close, but not a reset."""
    round_trip_ms: float


def traffic_ages(descriptor: int) -> TrafficAges | None:
    """Ask the kernel about a TCP connection. Returns None except on Linux."""
    option = getattr(socket, "TCP_INFO", None) if sys.platform == "linux" else None  # Other systems' fields differ.
    if option is None:
        return None
    borrowed = socket.socket(fileno=descriptor)
    try:
        info = borrowed.getsockopt(socket.IPPROTO_TCP, option, 72)
    except OSError:
        return None
    finally:
        borrowed.detach()
    # tcpi_last_data_sent, tcpi_last_data_recv, tcpi_last_ack_recv and tcpi_rtt
    sent_ms, data_ms, packet_ms, round_trip_us = struct.unpack_from("I4xII8xI", info, 44)
    return TrafficAges(float(sent_ms), float(data_ms), float(packet_ms), round_trip_us / 1000)


class TcpCounts(NamedTuple):
    """What the kernel has counted on a connection since it was opened."""

    sent: int
    """The packets with data, including those that were resent."""
    lost: int
    """The packets that were resent, except those that the peer reported as duplicates."""
    round_trip_ms: float
    """The shortest round trip of the last minutes. The average would include delayed acknowledgements."""
    is_resending: bool


def tcp_counts(descriptor: int) -> TcpCounts | None:
    """Ask the kernel about a TCP connection. Returns None except on Linux 4.19 and later."""
    option = getattr(socket, "TCP_INFO", None) if sys.platform == "linux" else None
    if option is None or descriptor < 0:
        return None
    borrowed = socket.socket(fileno=descriptor)
    try:
        info = borrowed.getsockopt(socket.IPPROTO_TCP, option, _TCP_COUNTS.size)
        timeouts, resending, resent, round_trip_us, sent, resent_bytes, duplicates = _TCP_COUNTS.unpack(info)
    except OSError, struct.error:
        return None
    finally:
        borrowed.detach()
    # The kernel also counts repeated attempts to connect, which follow every outage.
    lost = resent - duplicates if resent_bytes else 0
    return TcpCounts(sent, lost, round_trip_us / 1000, bool(timeouts or resending))


def half_open_sources(port: int, tables: Path = Path("/proc/net")) -> set[str]:
    """The IP addresses that try to connect to `port`, but miss the answers (proc_net(5)). Empty if that is unknown.

    This reads a line for every socket of the machine, so call it rarely, and in a thread.
    """
    found = set()
    for name, family in (("tcp", socket.AF_INET), ("tcp6", socket.AF_INET6)):
        with suppress(OSError), (tables / name).open() as table:
            for line in table:
                _, local, remote, state, _, _, retransmissions, _ = line.split(maxsplit=7)
                if state == _TCP_SYN_RECEIVED and local.endswith(f":{port:04X}") and int(retransmissions, 16):
                    words = struct.iter_unpack(">I", bytes.fromhex(remote.partition(":")[0]))
                    packed = b"".join(struct.pack("=I", word) for (word,) in words)
                    found.add(socket.inet_ntop(family, packed).removeprefix("::ffff:"))
    return found


def _at_end_of_stream(descriptor: int) -> bool:
    """True if a readable socket has reached the end of its stream."""
    borrowed = socket.socket(fileno=descriptor)
    try:
        return not borrowed.recv(1, socket.MSG_PEEK)
    except OSError as error:
        return not isinstance(error, BlockingIOError)
    finally:
        borrowed.detach()


def set_socket_option(connection: socket.socket, level: int, option: int, value: int) -> None:
    """Set an option of a connected socket. On macOS that fails after a reset, which the next read reports anyway."""
    try:
        connection.setsockopt(level, option, value)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ECONNRESET):
            raise


def command_that_shows_listener(port: int) -> str:
    """A shell command that names the process that listens on `port`."""
    return f"ss -ltnp 'sport = :{port}'" if shutil.which("ss") else f"lsof -nP -iTCP:{port} -sTCP:LISTEN"
