"""Shows the progress of a restore, and sends it to one node, so that `quorate status` and the dashboard list it."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Cluster
from quorate.cli.output.jobs import local_job
from quorate.interface.calls.restores import NoteRestoreProgress
from quorate.server.backups.parts import Backup

PUBLISH_INTERVAL_S: Final = 1.0


@contextmanager
def restore_progress(backup: Backup, total: int, cluster: Cluster) -> Iterator[Callable[[int], None]]:
    """Yield the function to call with the number of records done."""
    done = 0
    ended = threading.Event()

    def publish() -> None:
        while not ended.wait(PUBLISH_INTERVAL_S):
            with suppress(QuorateError):  # The node may be restarting.
                cluster.call(NoteRestoreProgress(backup.id, done, total))

    def update(records: int) -> None:
        nonlocal done
        done = records
        show(done, total)

    with local_job("restore", "records") as show:
        update(0)
        threading.Thread(target=publish, daemon=True).start()
        try:
            yield update
        finally:
            ended.set()
