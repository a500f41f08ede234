"""Reaches a silent replica through another node, before a request counts fallbacks in its place.

One node cannot tell a partition from its own bad link. Say A loses a third of its packets. TCP then stalls each of its
connections for a second now and then, so the replicas B and C may both be silent while the fallback F answers. If F
completed the quorum, a read of B and C would miss A's write, and A's reads would miss theirs.

So A sends its request to B and C through F, the *intermediary*, like SWIM's indirect probe. If F reaches one of them,
that answer counts as if it had come directly. Only if F no longer expects them either (`outages`) is there a partition,
and fallbacks count. The intermediary is on another host, so it does not share A's link.

Rejected: wait longer for the replicas, or while F hears them. No wait outlasts every stall, and in a partial partition
A could never write.
"""

from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.limits import CATCH_UP_PAUSE_MS, PAGES_ASKED_MAX, PAGES_TIMEOUT_MS
from quorate.base.node_ports import Ports
from quorate.base.steps import Wait, run
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.messages import Conflict, Read, ReadReply, Write, WriteReply
from quorate.metadata.view import NodeView
from quorate.net.messages import Status
from quorate.node.common.peers.messages import IndirectReply, IndirectRequest
from quorate.node.common.peers.outages import QUIET_MS, Outages
from quorate.replica.pages.messages import PagesOffer
from quorate.replica.storage import NodeStorage
from quorate.values.pages.missing import LongMerge

Answer = ReadReply | WriteReply | Conflict

_PASSED_ON_MS_MAX: Final = 4 * QUIET_MS
"""An intermediary gives up without a reply after this long. It can expect a replica for longer if it has doubts."""


class IndirectRequests:
    """Sends this node's indirect requests, and passes on those of others."""

    def __init__(self, ports: Ports, view: NodeView, peers: Peers, outages: Outages) -> None:
        self._ports: Final = ports
        self._view: Final = view
        self._peers: Final = peers
        self._outages: Final = outages
        self._confirmed_ms: dict[int, float] = {}
        """When an intermediary last reported that it does not reach each member."""
        peers.dispatch.register({IndirectRequest: self._pass_on, IndirectReply: peers.dispatch.on_reply})

    def is_confirmed_gone(self, member: int, began_ms: float) -> bool:
        """True if a request that began at `began_ms` need not try `member` indirectly. A recent report serves all
        requests, so that a partition does not cost each of them a round trip."""
        return self._confirmed_ms.get(member, -inf) > began_ms - QUIET_MS

    def on_reconnected(self, member: int) -> None:
        self._confirmed_ms.pop(member, None)

    def on_other_hosts(self, members: Iterable[int]) -> list[int]:
        hosts = self._view.hosts
        return [one for one in members if hosts.get(one) != hosts.get(self._ports.number)]

    def intermediaries(self, members: Iterable[int]) -> list[int]:
        """Return the connected `members` on other hosts, healthy ones first."""
        return self._peers.in_order(tuple(self.on_other_hosts(members)))

    async def ask(
        self, intermediary: int, replica: int, request: Read | Write, storage: NodeStorage
    ) -> IndirectReply | None:
        """Send `request` to `replica` through `intermediary`. Returns None if no usable reply comes."""
        self._ports.count("indirect_requests")
        question = partial(IndirectRequest, replica=replica, request=request)
        # A late report still serves the next requests.
        reply: IndirectReply | None = await answer(self._peers, intermediary, question, _PASSED_ON_MS_MAX)
        if reply is None:
            return None
        if reply.answer is None:
            self._confirmed_ms = {one: at_ms for one, at_ms in self._confirmed_ms.items() if one in self._view.names}
            self._confirmed_ms[replica] = self._ports.clock.monotonic_ms()
            return reply
        is_usable = type(reply.answer) in request.replies
        return (
            reply if is_usable and await self._fetch_pages(intermediary, request.key, reply.answer, storage) else None
        )

    def ask_digest(self, intermediary: int, replica: int, key: bytes) -> Wait[IndirectReply | None]:
        """Ask `replica` for a digest through `intermediary`, for background work. Gets and puts do not learn the
        outcome, because they may choose an intermediary with better links."""
        read = Read(0, self._ports.options.request_timeout_ms, self._view.version, key, False)
        question = partial(IndirectRequest, replica=replica, request=read)
        return answer(self._peers, intermediary, question, _PASSED_ON_MS_MAX)

    async def _fetch_pages(self, intermediary: int, key: bytes, found: Answer, storage: NodeStorage) -> bool:
        """Fetch the pages of a large collection in the replica's answer, also through the intermediary."""
        merges = storage.page_merges
        body = found.body if isinstance(found, ReadReply) else found.held if isinstance(found, Conflict) else b""
        try:
            missing = merges.missing_pages_error(key, body)
        except StorageError:
            return False
        if missing is not None and not isinstance(missing, LongMerge):
            roots = list(missing.ids[:PAGES_ASKED_MAX])
            await answer(self._peers, intermediary, lambda id_: PagesOffer(id_, key, roots, id_), PAGES_TIMEOUT_MS)
        return missing is None or await merges.fetched(intermediary, key, body)

    def _pass_on(self, member: int, message: IndirectRequest, age_ms: float) -> None:
        if message.request.remaining_ms > age_ms:
            _PassedOn(self._ports, self._peers, self._outages, member, message).on_time()
        else:
            self._ports.count("expired_requests_dropped")


class _PassedOn:
    """An indirect request at its intermediary, which waits for the replica as long as a request of its own would."""

    def __init__(self, ports: Ports, peers: Peers, outages: Outages, sender: int, message: IndirectRequest) -> None:
        self._clock: Final = ports.clock
        self._peers: Final = peers
        self._outages: Final = outages
        self._sender: Final = sender
        self._message: Final = message
        self._began_ms: Final = ports.clock.monotonic_ms()
        self._is_sent = False
        self.reply_kinds: Final = message.request.replies
        self.id: Final = peers.requests.add(self)

    def on_time(self) -> None:
        peers, replica, request = self._peers, self._message.replica, self._message.request
        waited_ms = self._clock.monotonic_ms() - self._began_ms
        if not self._outages.expects(replica, waited_ms):
            self._reply(None)
        elif waited_ms > _PASSED_ON_MS_MAX:
            peers.requests.close(self.id)
        else:
            if not self._is_sent and peers.connected(replica):
                # The sender's time may be nearly over. But a replica that dropped the request would seem unreachable.
                left_ms = max(request.remaining_ms, int(QUIET_MS))
                self._is_sent = peers.send(replica, replace(request, id=self.id, remaining_ms=left_ms))
            peers.requests.remind(self.id, CATCH_UP_PAUSE_MS)

    def on_reply(self, member: int, message: Answer) -> None:
        if member == self._message.replica:
            self._reply(replace(message, id=self._message.request.id))

    def _reply(self, found: Answer | None) -> None:
        self._peers.requests.close(self.id)
        self._peers.send(self._sender, IndirectReply(self._message.id, Status.OK, found))

    def on_disconnected(self, member: int) -> None:
        if member == self._message.replica:
            self._is_sent = False

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return (member, time sent) for each unanswered request."""
        return [(self._message.replica, self._began_ms)] if self._is_sent else []

    def on_silent(self, member: int) -> None:
        """Do nothing, because the next `on_time` takes the silence into account."""


class IndirectTally:
    """The indirect requests of one get or put. Each replica is tried once."""

    def __init__(
        self, service: IndirectRequests, storage: NodeStorage, done: Callable[[int, Answer | None], None]
    ) -> None:
        """`done` gets each replica's answer, or None if the intermediary does not reach it either."""
        self._service: Final = service
        self._storage: Final = storage
        self._done: Final = done
        self._asked: list[int] = []
        self._settled: list[int] = []

    def unconfirmed(self, silent: list[int], answered: Iterable[int], began_ms: float) -> tuple[int, ...]:
        """Return the `silent` replicas that another node may reach. There are none unless another host has `answered`:
        a host that makes up a quorum alone must not depend on others."""
        service = self._service
        if not service.on_other_hosts(answered):
            return ()
        return tuple(one for one in silent if one not in self._settled and not service.is_confirmed_gone(one, began_ms))

    def ask(self, replicas: tuple[int, ...], answered: Iterable[int], request: Read | Write) -> None:
        """Try `replicas` through a node that has `answered`. It has the pages that a write refers to."""
        for intermediary in self._service.intermediaries(answered)[:1]:
            for replica in replicas:
                if replica not in self._asked:
                    self._asked.append(replica)
                    asking = self._service.ask(intermediary, replica, request, self._storage)
                    run(asking, partial(self._on_reply, replica))

    def _on_reply(self, replica: int, reply: IndirectReply | None) -> None:
        if reply is not None:
            self._settled.append(replica)
            self._done(replica, reply.answer)
