"""Runs a node with an empty directory and `--join` or `--peers` until it is a member.

The node creates and stores its id. It keeps sending a `Candidacy`: first to the configured addresses, then to all
members of the ring in the reply (`candidacy_rounds`). So every member can list the waiting nodes without storing them.
The node becomes a member in one of three ways:

- An operator joins it, or it is a spare that replaces a dead host. It then finds its id and number in the newest ring.
- It has the name of a member that lost its disk, and receives that identity (`node.admin.plans.candidates`).
- All nodes in `--peers` are new, and found a cluster (`founders`).

Until then it writes only DIR/candidate.json, so it can stop waiting at any time. That file preserves the id over
restarts, so an operator confirms the same node that was listed.

Joining needs an operator because it moves data, and one plan for several nodes moves less. The candidate opens the
connections because members may not be able to reach it yet.
"""

import asyncio
import logging
import secrets
import shutil
import socket
from collections.abc import Callable
from contextlib import AsyncExitStack, nullcontext, suppress
from math import ceil
from typing import Any, Final, NamedTuple

import uvloop
from msgspec.structs import replace

from quorate import __version__
from quorate.adapters.transport.candidate import answer_candidates, ask, fetch_cluster_id
from quorate.adapters.transport.candidate_proof import public_key
from quorate.adapters.transport.tls import PeerTls
from quorate.base.errors import CallerError, PeerError, StartupError
from quorate.base.limits import CANDIDACY_INTERVAL_MS, CANDIDACY_MEMBERS_MAX
from quorate.base.members import Member
from quorate.base.plain_text import quote_shell_word
from quorate.metadata.client_settings import digests_of
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, ring_votes
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.metadata.paxos.protocol import RingValue, why_ring_is_invalid
from quorate.metadata.plans.removal_advice import names_for_command
from quorate.metadata.secrets import KEY_BYTES, node_id_of_key
from quorate.metadata.workers import split_worker_name, workers_of
from quorate.net.handshake import HandshakeRefused, RefusalCode
from quorate.node.admin.plans.candidates import as_member
from quorate.server.cluster.candidacy_rounds import CandidacyRounds
from quorate.server.cluster.cluster_file import ClusterFile, found_cluster, joined_cluster
from quorate.server.cluster.founders import Founders
from quorate.server.cluster.identity import NewMembership, addresses_of_new_node, given_cluster
from quorate.server.cluster.returning_host import HostHasWorkers, check_runs_alone, with_labels_of_host
from quorate.server.cluster.waiting_health import serve_health_checks
from quorate.server.configuration import EngineName, NodeConfiguration, decode_secret
from quorate.server.directory.data_directory import Candidate, DataDirectory, Identity, new_id, workers_on_host
from quorate.server.network.certificates import ClientTls, peer_tls
from quorate.server.network.client_ports import check_addresses_free, free_shared_addresses
from quorate.server.runtime.output import EventWriter, configure_node_log
from quorate.server.runtime.stopping import wait_unless_stopped, watch_stop
from quorate.server.settings.client_settings import client_settings

log = logging.getLogger("quorate.server")

SEARCH_REQUESTS_MAX: Final = 8
"""The most concurrent requests until a member answers. On a busy core, many concurrent handshakes all time out."""
UNUSABLE_DISK_SHARE: Final = 0.03
"""A node refuses new data when about this share of its disk is left."""
CHECKED_FIRST_MAX: Final = 3
"""A starting member asks this many addresses for their cluster, and the rest only if none confirms its own."""


class JoinApplication(NamedTuple):
    """Everything that a candidate needs to ask for membership."""

    candidacy: Candidacy
    """The request that the node sends. If it has `peers`, the node founds a cluster with them, unless one is a
    member."""
    addresses: list[str]
    """The peer addresses of the nodes to contact first."""
    listen: str
    """The address on which the node answers the other founders."""
    cluster_id: str
    """The id of the cluster to join, or empty to accept the cluster of the contacted nodes."""
    settings: NodeConfiguration
    """The node's configuration, completed with the secret, password and engine of the cluster file that it names."""
    tls: PeerTls
    workers: int
    """The number of workers on the node's host."""


def wait_to_be_joined(
    configuration: NodeConfiguration, directory: DataDirectory, attached: bool
) -> NewMembership | None:
    """Wait until the node in this new directory is a member. Return None if it is stopped first. Raises
    `StartupError`."""
    application = prepare_application(configuration, directory)
    candidacy = application.candidacy
    configure_node_log(configuration, candidacy.name, attached)
    tls = ClientTls.from_configuration(configuration)
    directory.save_candidate(Candidate(candidacy.id, candidacy.name, candidacy.key))

    async def wait() -> NewMembership | None:
        stopping = asyncio.Event()
        watch_stop(asyncio.get_running_loop(), stopping, attached)
        waiting = JoinWaiter(application, EventWriter(candidacy.name).emit)
        listen = addresses_of_new_node(configuration, application.settings.password)[0]
        shared = {} if attached else free_shared_addresses(configuration, listen)
        async with serve_health_checks(
            listen["http"], tls, lambda: f"not yet a member of a cluster. It is {waiting.doing}", shared.get("http", "")
        ):
            return await waiting.run(stopping)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(wait())


def check_membership(
    addresses: list[str], identity: Identity, cluster: ClusterFile, tls: PeerTls, secret: str = ""
) -> None:
    """For a member started with `--join` or `--peers`: raise `StartupError` if those addresses are wrong.

    They are wrong if all responding nodes belong to another cluster, or if they belong to this cluster but the cluster
    file lists no other member. At least one reply must be authenticated with the cluster's secret or the configured
    `secret`; otherwise an attacker on the network could prevent the start. If no node responds, the member starts,
    because others may be down, and service files keep old addresses.
    """
    alone = len(cluster.ring.members) == 1
    secrets = tuple(dict.fromkeys(decode_secret(one) for one in (cluster.secret, secret) if one))
    sample = addresses[:: ceil(len(addresses) / CHECKED_FIRST_MAX)]
    found = asyncio.run(_ask_clusters_at(sample, identity.node_id, secrets, tls))
    if (identity.cluster_id, True) not in found.values():
        rest = [address for address in addresses if address not in sample]
        found |= asyncio.run(_ask_clusters_at(rest, identity.node_id, secrets, tls))
    places = ", ".join(found or addresses)
    if not found:
        if alone:
            log.warning(
                "no member answers at %s. %s is the only member of its cluster and keeps running alone. To join "
                "another cluster, use an empty --data directory",
                *(places, identity.name),
            )
        return
    ids = [cluster_id for cluster_id, _ in found.values()]
    elsewhere = identity.cluster_id not in ids
    if elsewhere:
        fault = (
            f"this data directory holds {identity.name} of cluster {identity.cluster_id}, and {places} belongs to "
            f"cluster {ids[0]}. A node cannot change its cluster. To join that one, give an empty "
            "--data directory, and copy the data with `quorate export` and `quorate import`. To resume "
            f"{identity.name}, remove --join or --peers"
        )
    elif alone:
        fault = (
            f"{places} belongs to the cluster of {identity.name}, whose data directory knows no other member: it is a "
            "copy from before they joined. Add --cluster FILE, the cluster.json in the data directory of another member"
        )
    else:
        log.info("already a member; also looking for the others at %s", places)
        return
    if any(proven and (elsewhere or cluster_id == identity.cluster_id) for cluster_id, proven in found.values()):
        raise StartupError(fault)
    log.warning("%s starts, despite an unauthenticated reply that reports: %s", identity.name, fault)


async def _ask_clusters_at(
    addresses: list[str], node_id: str, secrets: tuple[bytes, ...], tls: PeerTls
) -> dict[str, tuple[str, bool]]:
    asked = addresses[:CANDIDACY_MEMBERS_MAX]
    answers = await asyncio.gather(
        *(fetch_cluster_id(address, node_id, secrets, tls) for address in asked), return_exceptions=True
    )
    for answer in answers:
        if isinstance(answer, BaseException) and not isinstance(answer, OSError | PeerError | CallerError):
            raise answer
    return {address: answer for address, answer in zip(asked, answers, strict=True) if isinstance(answer, tuple)}


def prepare_application(configuration: NodeConfiguration, directory: DataDirectory) -> JoinApplication:
    """Build the candidate's application, and check its secret and ports. Writes nothing; raises `StartupError`."""
    given = given_cluster(configuration)
    known = directory.candidate()
    name = configuration.name or (known.name if known is not None else socket.gethostname())
    if len(configuration.peers) == 1:
        raise StartupError(
            f"--peers names only this node, {configuration.peers[0]}. Name all nodes of the cluster. To start a "
            "cluster of one node, use --new-cluster instead"
        )
    secret = configuration.secret or (given.secret if given is not None else "")
    if not decode_secret(secret):
        raise StartupError(
            "the nodes of a cluster need a common secret. Set QUORATE_SECRET in the environment, or `secret` in the "
            "file of --config. To join a running cluster, you can also name a member's cluster.json with --cluster"
        )
    password = configuration.password or (given.password if given is not None else "")
    listen, told = addresses_of_new_node(configuration, password)
    check_addresses_free(listen)
    engine: EngineName = configuration.engine or (given.engine if given is not None else "rocksdb")
    key = known.key if known is not None else secrets.token_hex(KEY_BYTES)
    candidacy = Candidacy(
        id=known.node_id if known is not None else node_id_of_key(public_key(key)),
        name=name,
        host=configuration.host or socket.gethostname(),
        zone=configuration.zone,
        weight=configuration.weight or 1,
        peer_address=told["peer"],
        client_address=told["client"],
        http_address=told["http"],
        software=__version__,
        engine=engine,
        peers=sorted(configuration.peers),
        key=key,
        region=configuration.region,
        spare_workers=workers_on_host(directory.path) if configuration.spare else 0,
    )
    return JoinApplication(
        candidacy,
        addresses=[address for address in configuration.join or configuration.peers if address != told["peer"]],
        listen=listen["peer"],
        cluster_id=given.cluster_id if given is not None else "",
        settings=replace(configuration, secret=secret, password=password, engine=engine),
        tls=peer_tls(configuration),
        workers=workers_on_host(directory.path),
    )


def _candidacy_to_send(application: JoinApplication) -> Candidacy:
    """Return the candidacy with its settings. A spare adds its present disk space, because it may wait for months."""
    settings = client_settings(application.settings, application.settings.password, False)
    candidacy = replace(application.candidacy, settings=digests_of(settings, application.candidacy.id))
    if candidacy.spare_workers:
        with suppress(OSError):
            disk = shutil.disk_usage(application.settings.data)
            return replace(candidacy, room_bytes=max(0, int(disk.free - UNUSABLE_DISK_SHARE * disk.total)))
    return candidacy


def advice_for_silent_host(metadata: ClusterMetadata, lost: list[int], name: str, address: str) -> str:
    """Return a sentence on how the waiting host `name` can take the place of the `lost` members, if they are one
    host. `address` belongs to a member that responds."""
    down = names_for_command(metadata.ring.members, lost)
    if len(down) != 1 or down == [name] or len(lost) == len(metadata.ring.members):
        return ""
    silent, start = quote_shell_word(down[0]), f". If {down[0]}, which does not respond, is lost for good"
    if ring_votes(metadata).blocks_majority(lost):
        command = f"quorate force --lost {silent}"
        return f"{start}, remove it first, because the others are no majority: `{command} --node {address}`"
    command = f"quorate replace {silent} --by {quote_shell_word(name)} --stopped"
    return f"{start}, replace it instead: `{command} --node {address}`"


class JoinWaiter:
    """Sends this node's candidacy to the cluster until the node is a member. Once it has contacted all reachable
    members, it reports the event "waiting" through `emit(event, **fields)`."""

    def __init__(self, application: JoinApplication, emit: Callable[..., Any]) -> None:
        self._application = application
        self._emit = emit
        self._secret = decode_secret(application.settings.secret)
        self._cluster_id = application.cluster_id
        self.doing = ""
        """What the node is waiting for, as the end of the sentence "This node is …"."""
        self._has_answer = False
        self._has_announced = False
        self._is_returning_member = False
        """True if the node is a member that has lost its disk, which needs no operator's approval."""
        self._have_founders_answered = False
        """True once every other founder has answered at least once."""
        self._finished = False
        self._next_round_event = asyncio.Event()
        """Set to start the next round early: when the node has become a member, or has learned of more members."""
        self._failure: StartupError | None = None
        self._newest_ring: RingValue | None = None
        self._members: list[Member] = []
        self._founders = Founders(application.candidacy, application.workers) if application.candidacy.peers else None
        self._wrong_secret_addresses: set[str] = set()
        """Addresses that have refused this node for its cluster secret."""
        self._membership: NewMembership | None = None
        self._ask_tasks: dict[str, asyncio.Task[None]] = {}
        self._rounds = CandidacyRounds(application.candidacy.peer_address)
        self._search_slots = asyncio.Semaphore(SEARCH_REQUESTS_MAX)
        self._tried_addresses: set[str] = set()
        """Addresses to which a request has ended. The first answer of a member resets this."""
        self._closed_addresses: set[str] = set()
        """Addresses that refused the last connection. Trying them again costs no handshake."""
        self._silent_addresses: set[str] = set()
        """Addresses that did not answer the last request."""
        self._logged_problems: set[tuple[str, str]] = set()

    async def run(self, stopping: asyncio.Event) -> NewMembership | None:
        """Send candidacies until the node is a member. Return None if `stopping` is set first.

        Raises `StartupError` if the node can never join. A founder also listens, because each must answer all others.
        """
        application = self._application
        self._report_activity(f"looking for a cluster at {', '.join(application.addresses)}")
        async with AsyncExitStack() as stack:
            if (founders := self._founders) is not None:
                now_s = asyncio.get_running_loop().time
                own = application.listen, application.candidacy, self._secret
                answers = answer_candidates(*own, lambda other: founders.on_asked(other, now_s()), application.tls)
                await stack.enter_async_context(answers)
            await self._send_candidacies(stopping)
        if self._failure is not None:
            raise self._failure
        return self._membership

    async def _send_candidacies(self, stopping: asyncio.Event) -> None:
        try:
            while not stopping.is_set() and not self._finished:
                self._next_round_event.clear()
                for address in self._next_addresses():
                    self._ask_tasks[address] = asyncio.create_task(self._run_request(address))
                await wait_unless_stopped(self._next_round_event, stopping, CANDIDACY_INTERVAL_MS / 1000)
                self._report_wait_reason()
        finally:
            tasks = list(self._ask_tasks.values())
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _known_addresses(self) -> list[str]:
        """The configured addresses, and those of all members."""
        known = [*self._application.addresses, *(member.peer_address for member in self._members)]
        # Skip the node's own address, which is in the ring if it is a member that has lost its disk.
        own = self._application.candidacy.peer_address
        return [address for address in dict.fromkeys(known) if address != own]

    def _next_addresses(self) -> list[str]:
        now_s = asyncio.get_running_loop().time()
        known = self._known_addresses()
        if self._founders is not None and not self._has_answer:
            known = list(dict.fromkeys(known + self._founders.others))
            return self._rounds.choose_founders(known, [*self._founders.awaited, *self._closed_addresses], now_s)
        untried = [address for address in known if address not in self._tried_addresses]
        return self._rounds.choose_members(known, [*untried, *self._closed_addresses], now_s)

    def _start_next_round(self) -> None:
        self._rounds.end_backoff()
        self._next_round_event.set()

    async def _run_request(self, address: str) -> None:
        now_s = asyncio.get_running_loop().time
        async with nullcontext() if self._has_answer else self._search_slots:
            asked_s = now_s()
            try:
                candidate = await self._send_candidacy(address, asked_s)
            finally:
                del self._ask_tasks[address]
                self._rounds.on_request_ended(address, asked_s, now_s())
        self._tried_addresses.add(address)
        self._note_candidate(address, candidate, asked_s)
        needs_operator = self._has_answer and not self._finished and not self._is_returning_member
        if needs_operator and not self._has_announced and self._tried_addresses.issuperset(self._known_addresses()):
            self._announce_join_command()

    async def _send_candidacy(self, address: str, asked_s: float) -> Candidacy | None:
        """Ask the node at `address`, and handle a member's answer. Return the answer if it is from a candidate."""
        self._closed_addresses.discard(address)
        try:
            application = self._application
            answer = await ask(
                address, _candidacy_to_send(application), self._secret, self._cluster_id, application.tls
            )
        except HandshakeRefused as error:
            self._silent_addresses.discard(address)
            if error.code == RefusalCode.WRONG_SECRET:
                self._wrong_secret_addresses.add(address)
            if self._trusts_one_address or error.proven:
                self._fail(f"{address} refused this node: {error}")
            else:
                self._log_once(address, f"refused this node: {error}")
        except (OSError, PeerError, CallerError) as error:
            self._silent_addresses.add(address)
            if isinstance(error, ConnectionRefusedError):
                self._closed_addresses.add(address)
            if isinstance(error, PeerError) and self._trusts_one_address:
                self._fail(f"{address} is not a member's peer port: {error}")
            if self._founders is None or isinstance(error, PeerError):
                self._log_once(address, f"cannot be reached: {str(error) or type(error).__name__}; retrying")
        else:
            self._wrong_secret_addresses.discard(address)
            self._silent_addresses.discard(address)
            if isinstance(answer.reply, Candidacy):
                return answer.reply
            if self._founders is None or self._founders.accepts_reply(asked_s):
                self._on_answer(answer.name, answer.cluster_id, answer.reply)
        return None

    @property
    def _trusts_one_address(self) -> bool:
        """True if a refusal should end the start: the node has only one address to contact, and no answer so far."""
        return not self._has_answer and len(self._application.addresses) == 1

    def _on_answer(self, name: str, cluster_id: str, reply: CandidacyReply) -> None:
        self._cluster_id = cluster_id
        if reply.refused:
            self._fail(f"{name} refuses this node: {reply.refused}")
            return
        try:
            self._adopt_if_newer(reply.ring)
        except PeerError as error:
            self._log_once(name, f"sent an unusable ring: {error}")
            return
        if decode_ring_value(reply.ring).users and not self._application.settings.password:
            self._fail(
                "the cluster has users, and this node has no password: its clients would have every right. Set "
                "QUORATE_PASSWORD, or `password` in the file of --config, to the password of the other nodes"
            )
            return
        self._is_returning_member = bool(reply.waits_for)
        if reply.waits_for:
            self._log_once(name, f"cannot accept this node as member yet: {reply.waits_for}")
            self.doing = f"waiting for {name} to accept it: {reply.waits_for}"
        if not self._has_answer:
            self._has_answer = True
            self._tried_addresses.clear()
            self._start_next_round()
        self._check_own_membership(reply)
        self._follow_own_host()

    def _follow_own_host(self) -> None:
        """Adapt to the members that this node's host already has (`returning_host`)."""
        application = self._application
        if application.workers > 1:
            candidacy = with_labels_of_host(application.candidacy, self._members)
            self._application = application._replace(candidacy=candidacy)
        try:
            check_runs_alone(application.candidacy.name, self._members)
        except HostHasWorkers as error:
            self._failure = error
            self._stop_waiting()

    def _note_candidate(self, address: str, candidate: Candidacy | None, asked_s: float) -> None:
        """Record the result of a request to `address`: the `candidate` that answered, or None."""
        if self._founders is None:
            if candidate is not None:
                self._log_once(address, "is not a member of a cluster yet; retrying")
            return
        if candidate is None:
            may_be_slow = address in self._silent_addresses and address not in self._closed_addresses
            if not may_be_slow:
                self._founders.on_silence(address)
            return
        fault = self._founders.on_answer(address, candidate, asked_s, asyncio.get_running_loop().time())
        if fault:
            self._log_once(address, fault)
        elif not self._founders.missing:
            if not self._have_founders_answered:
                self._have_founders_answered = True
                # Start the next round now, because founding needs a second answer from every node.
                self._start_next_round()
            agreed = self._founders.founding_members()
            if agreed and not self._has_answer and not self._finished:
                self._found_cluster(agreed)

    def _found_cluster(self, founders: list[Candidacy]) -> None:
        """Create a new cluster of `founders`, the first of which is this node."""
        members = [as_member(found, number) for number, found in enumerate(founders, 1)]
        cluster = found_cluster(new_id(), members, self._application.settings)
        log.info("creating cluster %s with %s", cluster.cluster_id, ", ".join(member.name for member in members))
        self._become_member(members[0], cluster, newborn=True)

    def _report_wait_reason(self) -> None:
        """Report what prevents the cluster from being founded or joined, as long as no member has answered."""
        if self._has_answer or self._finished:
            return
        if self._wrong_secret_addresses:
            self._report_activity(
                f"refused by {', '.join(sorted(self._wrong_secret_addresses))}: the cluster secrets differ. Start all "
                "nodes with the same one. `quorate secret show --data DIR` prints it on the host of a member"
            )
        elif self._founders is not None:
            first = self._application.candidacy.peers[0]
            absent = self._silent_addresses | self._tried_addresses.intersection(self._founders.missing)
            if missing := sorted(absent.intersection(self._founders.others)):
                self._report_activity(f"waiting for {', '.join(missing)} to start. Then {first} creates the cluster")
            else:
                self._report_activity(f"waiting for {first} to create the cluster, once all nodes of --peers run")

    def _adopt_if_newer(self, value: RingValue) -> None:
        """Adopt `value` if it is a newer ring. Raises `PeerError` if it is invalid, or belongs to another cluster."""
        fault = why_ring_is_invalid(value)
        if fault or value.cluster_id != self._cluster_id:
            raise PeerError(fault or f"it belongs to cluster {value.cluster_id}")
        if self._newest_ring is not None and value.position <= self._newest_ring.position:
            return
        self._members = decode_ring_value(value).ring.members
        self._newest_ring = value

    def _check_own_membership(self, reply: CandidacyReply) -> None:
        """Check whether `reply` makes this node a member. Only a ring that is sent to a member includes the secrets."""
        assert self._newest_ring is not None
        if reply.ring.position < self._newest_ring.position:
            return
        application, ring = self._application, decode_ring_value(reply.ring)
        ids = (application.candidacy.id, reply.returns_as)
        member = next((member for member in ring.ring.members if member.id in ids), None)
        if member is None or not ring.secrets or self._finished:
            return
        returns = member.id == reply.returns_as
        what = "; its disk is empty, so it copies its data from the other replicas" if returns else ""
        settings = application.settings
        cluster = joined_cluster(settings.password, settings.engine or "rocksdb", reply.ring, reply.grace_s)
        log.info("this node is member %d of cluster %s%s", member.number, cluster.cluster_id, what)
        self._become_member(member, cluster, newborn=not returns)

    def _become_member(self, member: Member, cluster: ClusterFile, newborn: bool) -> None:
        name = self._application.candidacy.name
        identity = Identity(cluster.cluster_id, member.id, name, member.number, cluster.engine)
        self._membership = NewMembership(identity, cluster, newborn)
        self._stop_waiting()

    def _announce_join_command(self) -> None:
        """Log the command with which an operator admits this node, and emit the event "waiting"."""
        self._has_announced = True
        candidacy = self._application.candidacy
        up = [member for member in self._members if member.peer_address not in self._silent_addresses]
        first = min(up or self._members, key=lambda member: member.number)
        worker = split_worker_name(candidacy.name) if self._application.workers > 1 else None
        name = candidacy.name if worker is None else worker[0]
        text = f"`quorate join {quote_shell_word(name)} --node {first.client_address}`"
        if self._newest_ring is not None and not workers_of(self._members, name):
            lost = [member.number for member in self._members if member not in up]
            text += advice_for_silent_host(decode_ring_value(self._newest_ring), lost, name, first.client_address)
        if candidacy.spare_workers:
            self._report_activity(f"waiting as a spare of cluster {self._cluster_id}; see `quorate auto-replace`")
        else:
            self._report_activity(f"waiting to be joined to cluster {self._cluster_id}: run {text}")
        self._emit("waiting", node_id=candidacy.id, cluster_id=self._cluster_id, member=first.client_address)

    def _report_activity(self, doing: str) -> None:
        """Log what the node is `doing` if that has changed, and report it in health checks."""
        if doing != self.doing:
            self.doing = doing
            log.info("%s", doing)

    def _fail(self, reason: str) -> None:
        self._failure = self._failure or StartupError(reason)
        self._stop_waiting()

    def _stop_waiting(self) -> None:
        self._finished = True
        self._next_round_event.set()

    def _log_once(self, who: str, what: str) -> None:
        """Log a problem with the peer `who` only once. The number of remembered problems is bounded."""
        if (who, what) not in self._logged_problems and len(self._logged_problems) < CANDIDACY_MEMBERS_MAX:
            self._logged_problems.add((who, what))
            log.warning("%s %s", who, what)
