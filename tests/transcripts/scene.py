"""A cluster that writes down its clients' requests, and the messages of chosen types."""

from typing import Any

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.versions.record import Context
from quorate.net.messages import PeerMessage, PeerReply
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import Rule, SmallCluster, no_messages
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.collecting import lose_hints
from tests.transcripts import notation

KEY = b"items"
"""The key of the scenes, in the bucket `b`. Its preference list begins with n1, n2 and n3."""


class Scene:
    """Nothing is recorded before `show`, so a scene can first prepare its data."""

    def __init__(self, size: int = 3, **settings: Any) -> None:
        self._lines: list[str] = []
        self._kinds: tuple[type, ...] = ()
        self._only: Rule = no_messages
        self._with_replies = True
        self._requests: set[tuple[int, int, int | None]] = set()
        self.loses: Rule = no_messages
        self.cluster = MembershipCluster(size, interceptor=self._on_message, read_lease=False, **settings)
        self.run = self.cluster.world.run
        self.run(3_000)

    def show(self, *kinds: type, only: Rule = lambda sender, target, message: True, with_replies: bool = True) -> None:
        """From now on, record the messages of these types that `only` selects, and each `PeerReply` to them."""
        self._kinds = kinds
        self._only = only
        self._with_replies = with_replies

    def _on_message(self, cluster: SmallCluster, sender: int, target: int, message: PeerMessage) -> None:
        is_lost = self.loses(sender, target, message)
        is_chosen = isinstance(message, self._kinds) and self._only(sender, target, message)
        if is_chosen and self._with_replies:
            self._requests.add((sender, target, getattr(message, "id", None)))
        if is_chosen or (isinstance(message, PeerReply) and (target, sender, message.id) in self._requests):
            self.arrow(f"n{sender}", f"n{target}", notation.message(message) + ("  (lost)" if is_lost else ""))
        if not is_lost:
            cluster.send_on_link(sender, target, message)

    def arrow(self, sender: str, target: str, text: str) -> None:
        if self._kinds:
            self._lines.append(f"{sender:>6} -> {target:<6}  {text}")

    def note(self, text: str) -> None:
        self._lines.append(f"# {text}")

    def note_records(self) -> None:
        """Note what each node stores under `KEY`."""
        holders: dict[str, list[int]] = {}
        for number, body in zip(self.cluster.nodes, self.cluster.bodies(KEY), strict=True):
            holders.setdefault(notation.record(body), []).append(number)
        self.note("; ".join(f"on {notation.nodes(numbers)}: {record}" for record, numbers in holders.items()))

    def text(self) -> str:
        return "".join(f"{line}\n" for line in self._lines)

    # --- clients ---

    def put(self, node: int, value: str, context: Context | None = None, **more: Any) -> Any:
        words = [f"put {value}"]
        if context is not None:
            words.append(f"context {notation.clock(context.clock)}")
        words += [name if setting is True else f"{name}={setting}" for name, setting in more.items()]
        self.arrow("client", f"n{node}", ", ".join(words))
        request = PutRequest(b"b", KEY, value.encode(), context=context, **more)
        return self._wait(node, self.cluster.nodes[node].put, request)

    def get(self, node: int, r: int = 0) -> Any:
        self.arrow("client", f"n{node}", f"get, r={r}" if r else "get")
        return self._wait(node, self.cluster.nodes[node].get, GetRequest(b"b", KEY, r))

    def _wait(self, node: int, start: Any, request: Any) -> Any:
        """Record the reply at the moment when it is given, and let the remaining messages arrive."""
        results = []

        def on_result(result: Any) -> None:
            results.append(result)
            if isinstance(result, Failure):
                text = f"failed: {result.kind}"
            elif isinstance(result, GetResult):
                values = notation.reply([sibling.value for sibling in result.siblings])
                text = f"{values}, context {notation.clock(result.context.clock)}"
            else:
                text = "done"
            self.arrow(f"n{node}", "client", text)

        start(request, on_result)
        self.cluster.run_until(lambda: results, step_ms=1)
        self.run(10)
        return results[0]

    def redis(self, line: str, *nodes: int) -> None:
        """Send a command to each of these nodes at the same time, and wait for the replies."""
        waiting = {node: session_of(self.cluster, node) for node in nodes}
        for node, session in waiting.items():
            self.arrow("client", f"n{node}", line)
            session.send(line)
        end_ms = self.cluster.world.now_ms + 5_000
        while waiting:
            assert self.cluster.world.now_ms < end_ms, f"{line} gets a reply"
            self.cluster.world.step()
            for node in list(waiting):
                for reply in waiting[node].replies():
                    self.arrow(f"n{node}", "client", notation.reply(reply))
                    del waiting[node]
        self.run(10)

    def put_missed_by(self, absent: int, node: int, value: str) -> None:
        """Put a value that one replica never receives, not even as a hint."""
        self.cluster.isolate(absent)
        self.put(node, value)
        lose_hints(self.cluster, node)
        self.cluster.heal()
        self.run(3_000)
