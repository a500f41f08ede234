"""A host with a slow disk stays out of a backup, unless only it may have an acknowledged write."""

import queue
from functools import partial
from types import SimpleNamespace

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.interface.calls.backups import PauseTransactions, StartBackup
from quorate.node.common.health.verdict import Sickness
from quorate.server.backups.service import BackupService
from quorate.server.directory.data_directory import Identity
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.slow_syncs import slow_down_disks
from tests.support.clusters.small_cluster import CLUSTER_ID, SmallCluster
from tests.support.processes.cluster import EVENT_TIMEOUT_S

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]


class SlowHost:
    """The backup service of node 1, in a cluster in which the nodes in `slow` have slow disks."""

    def __init__(self, folder, properties, size=3, slow=(1,)):
        self.cluster = cluster = RedisCluster(properties, size=size)
        cluster.call(2, "KV.BUCKET ordered conflicts=none")
        slow_down_disks(cluster, slow, 500)
        for _ in range(8):
            for number in slow:
                cluster.nodes[number].verdict.syncs.test()
            cluster.world.run(500)
        assert all(cluster.nodes[number].verdict.sickness is Sickness.SLOW_DISK for number in slow)
        self.flushes = queue.SimpleQueue()
        identity = Identity(CLUSTER_ID, cluster.own[1].id, "n1", 1, "rocksdb")
        directory = SimpleNamespace(path=folder, store_path=folder / "store")
        self.service = BackupService(identity, cluster.nodes[1], self._copy_store, directory, cluster.ports[1])

    def _copy_store(self, copy, on_copied, flushes):
        self.flushes.put(flushes)
        raise StorageError("this store has no files")

    def accepts(self, handler, call):
        return not isinstance(SmallCluster.call(self.cluster, partial(handler, call)), Failure)

    def enters(self, stage):
        return self.accepts(self.service.pause, PauseTransactions(stage))


def test_a_slow_host_is_left_out_if_the_others_have_every_write(tmp_path):
    assert not SlowHost(tmp_path, "w=2").enters("SYNC")


@pytest.mark.parametrize("properties", ["w=1", "when_alone=accept"])
def test_a_slow_host_that_is_needed_copies_its_store_without_a_flush(tmp_path, properties):
    host = SlowHost(tmp_path, properties)
    assert all(map(host.enters, ("SYNC", "DRAIN", "FREEZE")))
    assert host.accepts(host.service.start, StartBackup(str(tmp_path / "backups"), "20270101T000000Z"))
    assert host.flushes.get(timeout=EVENT_TIMEOUT_S) is False
    host.service.stop()


def test_two_slow_hosts_do_not_rely_on_each_other(tmp_path):
    assert SlowHost(tmp_path, "w=2", size=5, slow=(1, 2)).enters("SYNC")
