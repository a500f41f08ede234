"""Connects client logins to the node: the thread that hashes passwords, and the users in the ring."""

import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from quorate._platform import lower_thread_priority
from quorate.adapters.runtime.system import LoopScheduler
from quorate.api.audit import Audit
from quorate.api.logins import Logins
from quorate.base.ports import Clock
from quorate.node.node import Node
from quorate.server.network.certificates import ClientTls

NICENESS: Final = 5
"""The nice value of the password thread. Its priority is low because anyone can keep it busy, but not so low that
logins time out."""


class PasswordThread:
    """A daemon thread that runs password hashes one at a time. `deliver` runs a callback on the event loop.

    The caller bounds the number of waiting hashes.
    """

    def __init__(self, deliver: Callable[[Callable[[], None]], None]) -> None:
        self._deliver = deliver
        self._pending_hashes: SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]]] = SimpleQueue()
        self._thread: threading.Thread | None = None

    def run(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Run `work` in the thread, and then call `done` with its result on the event loop."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run_worker, name="passwords", daemon=True)
            self._thread.start()
        self._pending_hashes.put((work, done))

    def _run_worker(self) -> None:
        lower_thread_priority(NICENESS)
        while True:
            work, done = self._pending_hashes.get()
            result = work()
            with suppress(RuntimeError):  # The event loop is closed, so no login is waiting for the result.
                self._deliver(partial(done, result))


def make_logins(node: Node, clock: Clock, scheduler: LoopScheduler, password: str, tls: ClientTls | None) -> Logins:
    """Return a `Logins` that accepts the users in `node`'s ring, and the user `default` with `password`, if set."""
    audit = Audit(scheduler, node.count)
    node.admin.auto_replace.audit.append(partial(audit.action, "(auto-replace)", ""))
    certificates = tls if tls is not None and tls.names_users else None
    logins = Logins(clock, scheduler, password or None, audit, PasswordThread(scheduler.deliver).run, certificates)

    def on_ring(_: object) -> None:
        logins.cluster_secrets = node.view.metadata.secrets
        audit.writes.follow(node.view.metadata.buckets)
        logins.renew(node.view.metadata.users)

    node.watch_ring(on_ring)
    return logins
