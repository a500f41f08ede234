"""Lets a host that has lost its disk return with its former members, whatever number of workers it starts with.

    it starts with       it had           what happens
    one process, h3      workers          it becomes their supervisor (`HostHasWorkers`)
    fewer workers        more             the supervisor starts the rest, once one worker has the ring
    more workers         fewer            the extra ones wait for `quorate join`
    workers              one node, h3     h3.1 takes that node's identity (`metadata.workers.former_member`)

A host cannot ask before it starts its workers, because the cluster may be unreachable, or not exist yet.
"""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from quorate.base.errors import StartupError
from quorate.base.members import Member
from quorate.metadata.messages import Candidacy
from quorate.metadata.workers import former_member, split_worker_name, worker_name, workers_of
from quorate.server.directory.data_directory import DataDirectory, write_host_file


class HostHasWorkers(StartupError):
    """A single new node has the name of a host whose workers are members."""

    def __init__(self, name: str, workers: int) -> None:
        super().__init__(f"{name} is a host with workers. Start it with --workers {workers}")
        self._name = name
        self._workers = workers

    def prepare_directory(self, path: Path) -> None:
        """Turn the node's new directory into that of the host. Raises `StartupError`."""
        with closing(DataDirectory.open(path)) as directory:
            directory.candidate_path.unlink(missing_ok=True)
            write_host_file(path, self._name, self._workers)


def check_runs_alone(name: str, members: Sequence[Member]) -> None:
    """Raise `HostHasWorkers` if the new node `name` must run workers instead."""
    if former_member(members, name) is None and (workers := workers_of(members, name)):
        raise HostHasWorkers(name, max(workers))


def with_labels_of_host(worker: Candidacy, members: Sequence[Member]) -> Candidacy:
    """Give a new worker the labels of its host's members.

    A rebuilt machine may have another hostname. With two labels, it would get two votes, and two replicas of a key.
    """
    name, _ = split_worker_name(worker.name) or (worker.name, 0)
    known = next(iter(workers_of(members, name).values()), None) or former_member(members, worker_name(name, 1))
    return worker if known is None else replace(worker, host=known.host, zone=known.zone, region=known.region)
