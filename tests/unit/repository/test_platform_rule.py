"""Calls and files that differ between operating systems are used only in `quorate._platform`."""

import ast
import re

import pytest

from tests.support.project.source_tree import SourceFile, imported_modules, source_files

EXEMPT_FILES = frozenset(
    {
        "src/quorate/_platform.py",
        # These build or use Linux network namespaces, to inject faults.
        "src/quorate_testing/trials/hosts.py",
        "src/quorate_testing/trials/regional_network.py",
        "src/quorate_testing/trials/switch.py",
    }
)
NON_PORTABLE_NAMES = re.compile(
    r"""os\.( fsync | fdatasync | memfd_create | MFD_\w+ | posix_f\w+ | POSIX_FADV_\w+ | sched_\w+ | pidfd_\w+ | pipe2
            | eventfd\w* | timerfd_\w+ | splice | sendfile | copy_file_range | \w+xattr | setns | unshare | getrandom
            | [gs]etpriority | sysconf | waitid | [gs]etres[ug]id | preadv | pwritev | fork
            | O_(DIRECT|TMPFILE|NOATIME|PATH|LARGEFILE|RSYNC|DSYNC|SYNC) )
      | socket\.( TCP_(?!NODELAY)\w+ | SO_(PEERCRED|PASSCRED|REUSEPORT|MARK|BINDTODEVICE|PRIORITY)
                | MSG_(MORE|NOSIGNAL|FASTOPEN) | SOCK_(NONBLOCK|CLOEXEC) | AF_(UNIX|NETLINK|PACKET) )
      | signal\.( SIG(RTMIN|RTMAX|PWR) | sigtimedwait | sigwaitinfo | pidfd_\w+ )
      | time\.CLOCK_(BOOTTIME|TAI) | select\.(epoll|EPOLL\w+|POLLRDHUP|kqueue) | fcntl\.(fcntl|ioctl|F_\w+)
      | resource\.(prlimit|setrlimit|getrusage) | threading\.get_native_id | sys\.platform
      | (ctypes|mmap)(\.\w+)?""",
    re.VERBOSE,
)
ATTRIBUTE_LOOKUPS = ("getattr", "hasattr")
NON_PORTABLE_STRINGS = re.compile(r"/(proc|sys|run|dev/shm|dev/fd)(/|$)|127\.0\.0\.([2-9]|1\d)")
"""Matches Linux-only paths, and loopback addresses other than 127.0.0.1, which macOS lacks."""


def find_violations(file: SourceFile) -> list[str]:
    found = [(line, name) for line, name in imported_modules(file) if NON_PORTABLE_NAMES.fullmatch(name)]
    for node in ast.walk(file.tree()):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            if NON_PORTABLE_NAMES.fullmatch(name := f"{node.value.id}.{node.attr}"):
                found.append((node.lineno, name))
        elif isinstance(node, ast.Call) and len(node.args) > 1 and getattr(node.func, "id", "") in ATTRIBUTE_LOOKUPS:
            owner, attribute = node.args[:2]
            if NON_PORTABLE_NAMES.fullmatch(name := f"{ast.unparse(owner)}.{getattr(attribute, 'value', '')}"):
                found.append((node.lineno, name))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and NON_PORTABLE_STRINGS.match(node.value):
            found.append((node.lineno, node.value))
    return [f"{file.path}:{line}: {name} is not portable; use quorate._platform" for line, name in found]


@pytest.mark.extended
def test_only_the_platform_module_depends_on_the_system() -> None:
    found = {file.path: find_violations(file) for file in source_files("src") + source_files("tools")}
    assert [breach for path in found.keys() - EXEMPT_FILES for breach in found[path]] == []
    assert [path for path in EXEMPT_FILES if not found[path]] == [], "these need no exception"


@pytest.mark.parametrize(
    "text",
    [
        "os.memfd_create('x')",
        "from os import fdatasync",
        "os.fsync(3)",
        "flags = os.O_RDONLY | os.O_DIRECT",
        "option = socket.TCP_KEEPIDLE",
        "Path('/dev/shm')",
        "open(f'/proc/{pid}/stat')",
        "import ctypes",
        "getattr(select, 'POLLRDHUP', 0)",
        "if sys.platform == 'linux': pass",
        "host = '127.0.0.2'",
    ],
)
def test_the_portability_check_detects_a_system_specific_call(text: str) -> None:
    assert len(find_violations(SourceFile("src/quorate/server/x.py", text))) == 1


def test_the_portability_check_allows_portable_calls() -> None:
    text = "os.open('/process', os.O_DIRECTORY)\nsocket.TCP_NODELAY\nfcntl.flock(3, fcntl.LOCK_EX)\n'127.0.0.1'"
    assert find_violations(SourceFile("src/quorate/server/x.py", text)) == []
