"""The checks of `quorate doctor`, for a host before a node starts there or while it runs.

They write only one temporary file, to measure the disk, and never join a cluster. They call the same functions that
would refuse a start. They take only seconds, whatever is broken: the disk is measured, and names are resolved, in
threads that the process does not wait for.
"""

import asyncio
import contextlib
import os
import platform
import resource
import socket
import statistics
import tempfile
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from importlib.metadata import version
from pathlib import Path
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from quorate import __version__
from quorate._compiled import BUILD, COMPILED
from quorate._platform import (
    allow_open_files,
    allowed_cores,
    clock_is_synchronised,
    file_system_type,
    memory_bytes,
    sync_data,
)
from quorate.adapters.transport.candidate import fetch_hello
from quorate.adapters.transport.tls import PeerTls
from quorate.base.errors import PeerError, StartupError
from quorate.base.limits import MIB
from quorate.base.options import NodeOptions
from quorate.metadata.workers import worker_name
from quorate.net.address import join_address, split_address
from quorate.server.addresses import admin_address, is_loopback
from quorate.server.cluster.identity import (
    NAME_DEFAULT,
    addresses_of_new_node,
    determine_identity,
    given_cluster,
    refuse_retired_directory,
)
from quorate.server.cluster.joining import prepare_application
from quorate.server.cluster.upgrading import check_newcomer, check_upgrade, needs_upgrade
from quorate.server.configuration import NodeConfiguration, cache_bytes
from quorate.server.directory.data_directory import DataDirectory, new_id, read_host_file, read_retirement, refuse_newer
from quorate.server.directory.json_files import reason
from quorate.server.network.certificates import ClientTls, peer_tls
from quorate.server.network.client_ports import check_addresses_free
from quorate.server.process import OPEN_FILES_WANTED
from quorate.server.settings.own_addresses import with_derived_addresses
from quorate.server.settings.shared_addresses import configured_shared_addresses, default_shared_addresses
from quorate.server.settings.worker_count import worker_count, workers_that_fit

State = Literal["ok", "warning", "problem"]

NODE_BASE_MEMORY_BYTES: Final = 300 * MIB
"""Memory that a node uses in addition to its caches: see docs/internals/performance.md."""
FREE_DISK_WARNING_FRACTION: Final = 0.2
SYNC_WARNING_MS: Final = 20
DISK_CHECK_S_MAX: Final = 6.0
_SYNC_SAMPLES_MAX: Final = 20
_SYNC_SAMPLING_S_MAX: Final = 1.0
_SYNC_TEST_PAGE: Final = bytes(4096)
_VOLATILE_FILE_SYSTEMS: Final = {"tmpfs", "ramfs", "overlay"}
RESOLVE_S_MAX: Final = 5.0
PEERS_MAX: Final = 64
"""The most other nodes that are checked. They are contacted concurrently."""
NAMES_SHOWN_MAX: Final = 3
CLOCK_OFFSET_WARNING_MS: Final = 1_000


class Finding(NamedTuple):
    """The result of one check, which is one line of the report."""

    check: str
    state: State
    text: str


class _ExpectedSetup(NamedTuple):
    """The addresses and cluster that a node would use if it were started with the configuration."""

    text: str
    listen: dict[str, str]
    """The host:port to listen on for `client`, `http` and `peer`. Empty if the node is already running."""
    told: dict[str, str]
    """The host:port that the node advertises for `client`, `http` and `peer`."""
    cluster_id: str
    """The id of the node's cluster, or empty if the node will take it from the member that it joins."""
    others: list[str]
    """The peer addresses of the other nodes that this node would contact."""
    may_be_first: bool = False
    """True if the other nodes need not be running yet, because all of them are founding a cluster together."""


def run_checks(configuration: NodeConfiguration) -> Iterator[Finding]:
    """Run the checks in order. Raises `StartupError` if there is nothing to check."""
    if not configuration.data:
        raise StartupError("name the node's data directory, which need not exist yet. Add --data DIR")
    configuration, workers = _first_worker(configuration)
    prospect = None
    try:
        prospect = _expected_setup(configuration)
        yield Finding("node", "ok", prospect.text)
    except StartupError as error:
        yield Finding("node", "problem", str(error))
    yield check_software()
    yield check_open_files()
    yield check_cores(configuration, workers, allowed_cores(), memory_bytes())
    yield check_memory(configuration.cache_bytes_max, workers)
    yield check_disk(Path(configuration.data))
    if prospect is None:
        yield check_clock([], configuration.clock_skew_max_ms)
        return
    if prospect.listen:
        yield _check_ports(configuration, prospect.listen, workers)
    if configuration.tls_certificate:
        yield _check_certificate(configuration, prospect.told)
    others = prospect.others[:PEERS_MAX]
    found = resolve([*prospect.listen.values(), *prospect.told.values(), *others])
    yield check_names(prospect.listen, prospect.told, others, found)
    peers = ask_peers(others, found, peer_tls(configuration))
    if peers:
        yield check_peers(peers, prospect.cluster_id, prospect.may_be_first)
    yield check_clock(peers, configuration.clock_skew_max_ms)


def _first_worker(configuration: NodeConfiguration) -> tuple[NodeConfiguration, int]:
    """Return the configuration of the host's first node that has not left, and the number of its workers."""
    path = Path(configuration.data)
    host = read_host_file(path)
    workers = worker_count(configuration)
    if host is None and (workers == 1 or (path / "identity.json").exists()):
        return configuration, workers
    for index in range(1, workers + 1):
        name = worker_name(host.name if host is not None else configuration.name or NAME_DEFAULT, index)
        data = path if index == 1 and (path / "identity.json").exists() else path / name
        if read_retirement(data) is None:
            break
    return replace(configuration, name=name, data=str(data), workers=1), workers


def _expected_setup(configuration: NodeConfiguration) -> _ExpectedSetup:
    """Work out what a start with `configuration` would do. Raises `StartupError` if that start would be refused."""
    refuse_newer(Path(configuration.data))
    directory, holder = DataDirectory.open_read_only(Path(configuration.data))
    refuse_retired_directory(directory.path)
    is_new = directory.identity() is None
    if is_new:
        check_newcomer(configuration)
    configuration = with_derived_addresses(configuration, is_new)
    if (configuration.join or configuration.peers) and is_new:
        application = prepare_application(configuration, directory)
        listen, told = addresses_of_new_node(configuration, application.settings.password)
        given = given_cluster(configuration)
        members = [member.peer_address for member in given.ring.members] if given is not None else []
        what = "joins the cluster of" if configuration.join else "starts a cluster, or joins the running one, with"
        text = f"{application.candidacy.name} {what} {', '.join(application.addresses)}"
        others = list(dict.fromkeys([*application.addresses, *members]))
        return _ExpectedSetup(text, listen, told, application.cluster_id, others, bool(configuration.peers))
    standing = determine_identity(configuration, directory)
    own, cluster_id = standing.own, standing.identity.cluster_id
    told = {"client": own.client_address, "http": own.http_address, "peer": own.peer_address}
    others = [member.peer_address for member in standing.cluster.ring.members if member.number != own.number]
    if holder:
        return _ExpectedSetup(f"{own.name} runs as process {holder}", {}, told, cluster_id, others)
    if needs_upgrade(directory):
        check_upgrade(configuration, directory)
        text = f"{own.name} migrates its directory from an earlier release, and resumes in cluster {cluster_id}"
    elif not standing.is_new:
        text = f"{own.name} resumes in cluster {cluster_id}"
    elif standing.newborn:
        text, cluster_id = f"{own.name} starts a new cluster", ""
    else:
        text = f"{own.name} returns to cluster {cluster_id} with an empty disk"
    return _ExpectedSetup(text, standing.listen, told, cluster_id, others)


def _check_certificate(configuration: NodeConfiguration, told: dict[str, str]) -> Finding:
    try:
        tls = ClientTls(configuration)
    except StartupError as error:
        return Finding("certificate", "problem", str(error))
    if fault := tls.fault(told["client"], told["http"]):
        return Finding("certificate", "problem", fault)
    return Finding("certificate", "warning" if tls.certificate.expires_soon() else "ok", tls.certificate.validity())


def _check_ports(configuration: NodeConfiguration, listen: dict[str, str], workers: int) -> Finding:
    """Check that the ports of all workers are free. Each worker has the ports after those of the previous one."""
    for what, address in listen.items():
        host, port = split_address(address)
        for index in range(workers):
            try:
                check_addresses_free({what: join_address(host, port + index)})
            except StartupError as error:
                return Finding("ports", "problem", str(error))
    configured = configured_shared_addresses(configuration)
    for what, address in (default_shared_addresses(listen) | configured).items():
        try:
            check_addresses_free({what: address})
        except StartupError as error:
            return Finding("ports", "problem" if what in configured else "warning", f"shared_{what}_listen: {error}")
    shared = (default_shared_addresses(listen) | configured).values()
    for admin in filter(None, map(admin_address, (listen["client"], listen["http"], *shared))):
        try:
            check_addresses_free({"operator": admin})
        except StartupError as error:
            return Finding("ports", "warning", f"an admin port will be missing: {error}")
    return Finding(
        "ports", "ok", f"free: {', '.join(listen.values())}" + (f" and {workers - 1} more of each" * (workers > 1))
    )


def check_disk(path: Path) -> Finding:
    """Check the free space and sync latency of the disk for `path`, which need not exist. Writes one temporary file."""
    found: list[Finding] = []
    thread = threading.Thread(target=lambda: found.append(_probe_disk(path)), daemon=True)
    thread.start()
    thread.join(DISK_CHECK_S_MAX)
    if found:
        return found[0]
    text = f"the disk of {path} hangs: no sync within {DISK_CHECK_S_MAX:g} s. Check it and the kernel's log"
    return Finding("disk", "problem", text)


def _probe_disk(path: Path) -> Finding:
    folder = path
    try:
        folder = next(place for place in (path, *path.absolute().parents) if place.exists())
        disk = os.statvfs(folder)
        sync_ms = _measure_sync_ms(folder)
    except OSError as error:
        text = f"cannot write to {folder}: {reason(error)}. Make it writable, or choose another --data"
        return Finding("disk", "problem", text)
    free = disk.f_bavail / max(1, disk.f_blocks)
    text = f"{disk.f_bavail * disk.f_frsize / 1024**3:,.1f} GiB free ({free:.0%}), {sync_ms:.1f} ms for a sync"
    if free < NodeOptions().disk_free_fraction_min:
        return Finding("disk", "problem", f"{text}. A node would refuse writes: free some space")
    if (kind := file_system_type(folder)) in _VOLATILE_FILE_SYSTEMS:
        return Finding("disk", "warning", f"{text}, on {kind}, which is erased when its machine or container stops")
    if free < FREE_DISK_WARNING_FRACTION:
        return Finding("disk", "warning", f"{text}. Keep {FREE_DISK_WARNING_FRACTION:.0%} free")
    if sync_ms > SYNC_WARNING_MS:
        return Finding("disk", "warning", f"{text}. Each write waits for a sync, so use a faster disk")
    return Finding("disk", "ok", text)


def check_cores(configuration: NodeConfiguration, workers: int, cores: int, memory: int) -> Finding:
    """Compare the number of workers with the cores and memory of the machine or its control group."""
    text = f"{cores} available, for {workers} {'worker' if workers == 1 else 'workers'}"
    fitting = workers_that_fit(configuration, cores, memory)
    if workers > cores:
        return Finding("cores", "warning", f"{text}. Workers that share a core slow each other down")
    if workers < fitting:
        return Finding("cores", "warning", f"{text}: {cores - workers} unused. To use more, set workers to {fitting}")
    return Finding("cores", "ok", text + (f": {cores - workers} unused" if workers < cores else ""))


def check_memory(cache_bytes_max: int, workers: int) -> Finding:
    """Check that the node, or all its workers, fit into the memory of the machine or its control group."""
    memory = memory_bytes()
    needed = workers * (sum(cache_bytes(cache_bytes_max, memory, workers)) + NODE_BASE_MEMORY_BYTES)
    text = f"{memory // MIB:,} MiB; the node uses up to {needed // MIB:,} MiB"
    if needed > memory:
        return Finding("memory", "warning", f"{text}. Lower cache_bytes_max or the number of workers")
    return Finding("memory", "ok", text)


def check_open_files() -> Finding:
    """Check this process's limit of open files. A node that runs as a service may have another limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = allow_open_files(OPEN_FILES_WANTED)  # The kernel may allow fewer than the hard limit.
    if allowed >= OPEN_FILES_WANTED:
        return Finding("open files", "ok", "no limit" if hard == resource.RLIM_INFINITY else f"up to {hard:,}")
    text = (
        f"up to {allowed:,}, and {OPEN_FILES_WANTED:,} are recommended. Raise `ulimit -Hn`, or LimitNOFILE of the "
        "service"
    )
    return Finding("open files", "warning", text)


def check_software() -> Finding:
    text = f"Quorate {__version__} ({BUILD}), Python {platform.python_version()}, rocksdict {version('rocksdict')}"
    if COMPILED:
        return Finding("software", "ok", text)
    return Finding(
        "software",
        "warning",
        f"{text}. To serve 1.6 times as many requests, install a C compiler and then Quorate again",
    )


def _measure_sync_ms(folder: Path) -> float:
    """The median time that it takes to append a page to a file and sync it; raises `OSError`."""
    times: list[float] = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        began = time.monotonic()
        while len(times) < _SYNC_SAMPLES_MAX and time.monotonic() - began < _SYNC_SAMPLING_S_MAX:
            at = time.monotonic()
            file.write(_SYNC_TEST_PAGE)
            sync_data(file.fileno())
            times.append((time.monotonic() - at) * 1000)
    return statistics.median(times)


class PeerProbe(NamedTuple):
    """The result of contacting the node at `address`: its cluster and clock, or why it did not respond."""

    address: str
    fault: str
    """Why the node did not respond."""
    cluster_id: str = ""
    offset_ms: float = 0
    """How far that node's clock is ahead of this machine's."""


def resolve(addresses: Collection[str]) -> dict[str, str]:
    """Map each host:port in `addresses` to one with an IP address. Names that cannot be resolved are left out."""
    found: dict[str, str] = {}

    def look_up(address: str) -> None:
        host, port = split_address(address)
        with contextlib.suppress(OSError):
            found[address] = join_address(str(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][4][0]), port)

    threads = [threading.Thread(target=look_up, args=(address,), daemon=True) for address in set(addresses)]
    deadline = time.monotonic() + RESOLVE_S_MAX
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
    return dict(found)


def check_names(
    listen: Mapping[str, str], told: Mapping[str, str], others: Sequence[str], found: Mapping[str, str]
) -> Finding:
    """Check that the node's own addresses and those of the other nodes resolve.

    `listen` and `told` have the listening and advertised address of each port. `found` is the result of `resolve`.
    """
    every = [*listen.values(), *told.values(), *others]
    unknown = sorted({split_address(address)[0] for address in every if address not in found})
    if unknown:
        return Finding("names", "problem", f"cannot resolve {_format_names(unknown)}. Correct DNS or /etc/hosts")
    for address in listen.values():
        host, here = split_address(address)[0], split_address(found[address])[0]
        if is_loopback(here) and not is_loopback(host):
            remedy = "Correct /etc/hosts, or listen on an address"
            return Finding(
                "names",
                "problem",
                f"{host} resolves to {here} on this host, so other machines cannot connect. {remedy}",
            )
    # Check the advertised name, not its address: a name may resolve to loopback only on this machine.
    if is_loopback(split_address(told["peer"])[0]):
        remote = [address for address in others if not is_loopback(split_address(found[address])[0])]
        if remote:
            remedy = "Set client_listen, http_listen and peer_listen"
            return Finding("names", "problem", f"{remote[0]} cannot connect to {told['peer']}. {remedy}")
    return Finding("names", "ok", f"clients connect to {told['client']}, nodes to {told['peer']}")


def ask_peers(others: Sequence[str], found: Mapping[str, str], tls: PeerTls) -> list[PeerProbe]:
    """Probe the nodes at `others`. Addresses that did not resolve, and so are missing from `found`, are skipped."""

    async def ask_all() -> list[PeerProbe]:
        return await asyncio.gather(
            *(_probe_peer(address, found[address], tls) for address in others if address in found)
        )

    return asyncio.run(ask_all())


def check_peers(peers: Sequence[PeerProbe], cluster_id: str, may_be_new: bool = False) -> Finding:
    """Check that `peers` respond, and all belong to `cluster_id`, or to any one cluster if that is empty.

    With `may_be_new`, they need not be running yet.
    """
    members = [peer for peer in peers if peer.cluster_id]
    strangers = [peer for peer in members if peer.cluster_id != (cluster_id or members[0].cluster_id)]
    if strangers:
        text = f"{strangers[0].address} belongs to another cluster, {strangers[0].cluster_id}"
        return Finding("peers", "problem", f"{text}. Correct the address or the data directory")
    silent = [f"{peer.address} ({peer.fault})" for peer in peers if peer.fault]
    if silent:
        state: State = "problem" if len(silent) == len(peers) and not may_be_new else "warning"
        text = f"{len(silent)} of {len(peers)} do not respond: {_format_names(silent)}"
        return Finding("peers", state, f"{text}. Start them, or open their peer ports in the firewall")
    return Finding("peers", "ok", f"{len(peers)} of {len(peers)} respond")


def check_clock(peers: Sequence[PeerProbe], skew_max_ms: int) -> Finding:
    """Check that this machine's clock agrees with those of `peers`, and that a time service keeps it synchronised."""
    offsets = [(peer.offset_ms, peer.address) for peer in peers if not peer.fault]
    now = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime())
    remedy = "Run chrony or systemd-timesyncd on all hosts"
    if offsets:
        offset_ms, address = max(offsets, key=lambda pair: abs(pair[0]))
        if abs(offset_ms) > CLOCK_OFFSET_WARNING_MS:
            state: State = "problem" if abs(offset_ms) > skew_max_ms else "warning"
            text = f"{abs(offset_ms) / 1000:,.1f} s {'behind' if offset_ms > 0 else 'ahead of'} {address}"
            return Finding("clock", state, f"{now}, {text}. {remedy}")
    synchronised = clock_is_synchronised()
    if synchronised is None:
        return Finding("clock", "ok", f"{now}; this system does not report whether it is synchronised")
    if not synchronised:
        return Finding("clock", "warning", f"{now}, not synchronised. {remedy}")
    return Finding("clock", "ok", f"{now}, synchronised")


async def _probe_peer(address: str, numeric: str, tls: PeerTls) -> PeerProbe:
    began, began_ms = time.monotonic(), time.time() * 1000
    try:
        hello = await fetch_hello(numeric, new_id(), tls)
    except TimeoutError:
        return PeerProbe(address, "no answer")
    except (OSError, PeerError) as error:
        return PeerProbe(address, getattr(error, "strerror", None) or str(error))
    halfway_ms = began_ms + (time.monotonic() - began) * 500
    return PeerProbe(address, "", hello.cluster_id, hello.wall_ms - halfway_ms)


def _format_names(names: Sequence[str]) -> str:
    """Format the first few of `names`, followed by how many more there are."""
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")
