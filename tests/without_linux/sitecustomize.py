"""Removes Linux's calls and files from every Python process that has this folder on its PYTHONPATH.

WITHOUT_LINUX=macos adds what macOS has instead, and logs each F_FULLFSYNC to the file that DRIVE_FLUSHES names.
WITHOUT_LINUX=bare also removes /dev/fd, so the last fallbacks run.
"""

import ctypes
import errno
import fcntl
import multiprocessing
import os
import resource
import select
import socket
import ssl
import sys
import time

SIMULATES_MACOS = os.environ["WITHOUT_LINUX"] == "macos"
HIDDEN_PATH_PREFIXES = ("/proc/", "/sys/", "/dev/shm/", *(() if SIMULATES_MACOS else ("/dev/fd/",)))
REMOVED_NAME_PREFIXES = {
    os: (
        *("memfd_create", "MFD_", "fdatasync", "posix_fa", "POSIX_FADV_", "pidfd_", "pipe2", "eventfd", "splice"),
        *("sched_getaffinity", "sched_setaffinity", "copy_file_range", "O_TMPFILE", "O_DIRECT=", "O_NOATIME", "O_PATH"),
    ),
    socket: ("TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_QUICKACK", "TCP_CORK", "SO_PEERCRED", "MSG_MORE"),
    select: ("POLLRDHUP",),
    time: ("CLOCK_BOOTTIME",),
    resource: ("prlimit",),
}
"""Prefixes of the names to remove from each module. An entry that ends with `=` matches only that exact name."""
F_FULLFSYNC = 51
OPEN_FILES_MAX = 4_000
"""A limit on open files that getrlimit(2) does not report, like kern.maxfilesperproc on macOS."""


def refuse_hidden(path):
    if isinstance(path, str | bytes | os.PathLike) and f"{os.fsdecode(path)}/".startswith(HIDDEN_PATH_PREFIXES):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def audit_hook(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        refuse_hidden(arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] in ("prctl", "adjtimex"):
        raise AttributeError(arguments[1])
    elif event == "resource.setrlimit" and arguments[1][0] > OPEN_FILES_MAX:
        raise ValueError("current limit exceeds maximum limit")


def hide_from(owner, name, position=0):
    """Make a function refuse the hidden paths. This is for functions that raise no audit event."""
    original = getattr(owner, name)

    def hiding(*arguments, **options):
        refuse_hidden(arguments[position])
        return original(*arguments, **options)

    setattr(owner, name, hiding)


def set_priority(_which, who, _niceness):
    """Fail the process: outside Linux, setpriority would take a thread's id for the id of another process."""
    sys.stderr.write(f"setpriority({who}) is only safe on Linux\n")
    os._exit(70)


def fake_fcntl(descriptor, command, *arguments, original=fcntl.fcntl):
    if command != F_FULLFSYNC:
        return original(descriptor, command, *arguments)
    os.write(FLUSHES, b"%d\n" % os.fstat(descriptor).st_ino)
    return 0


for module, prefixes in REMOVED_NAME_PREFIXES.items():
    for removed in [name for name in vars(module) if f"{name}=".startswith(prefixes)]:
        delattr(module, removed)
os.process_cpu_count = os.cpu_count  # Behave like a system without sched_getaffinity.
for module in (os, socket):
    module.__all__ = [name for name in module.__all__ if hasattr(module, name)]
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
hide_from(os, "stat")
hide_from(ssl.SSLContext, "load_cert_chain", 1)
os.setpriority = set_priority
sys.addaudithook(audit_hook)
assert not hasattr(ctypes.CDLL(None), "prctl")
if SIMULATES_MACOS:
    FLUSHES = os.open(os.environ["DRIVE_FLUSHES"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, fake_fcntl
    multiprocessing.get_all_start_methods = lambda: ["spawn", "fork", "forkserver"]
