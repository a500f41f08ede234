"""A store's logs become segments, which replay to the store as it was at each mark. Lost writes leave a gap."""

import random
import shutil
import threading
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from quorate.adapters.storage.history.log_reader import archived_logs
from quorate.adapters.storage.history.replay import ScratchStore
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.errors import DamagedRecord
from quorate.base.ports import Space
from quorate.interface.backups.coverage import replication_of
from quorate.interface.backups.history import Base, Description, NodeHistory, Position, Segment, Standing
from quorate.metadata.history import HistorySetting
from quorate.replica.history.roll_forward import replay
from quorate.replica.history.rows import MARK_KEY, STANDING_KEY, Mark
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.archive import open_history, prune_history, read_segments
from quorate.server.backups.history.moments import _add_to_store
from quorate.server.backups.history.segment_reader import SEGMENTS_IN_FLIGHT, SegmentReader
from quorate.server.backups.history.spool import Spool, held_files, remove_read_logs, spooled_segments, trim
from quorate.storage.documents import add_checksum
from tests.unit.server.backups.backup_nodes import make_metadata

HISTORY = 7
STANDING = Standing(HISTORY, 1, replication_of(make_metadata()), [], False)
KEY = BackupKey(bytes(32))


class Store:
    """A store with a shipper, whose spool also serves as the destination."""

    def __init__(self, path):
        self.path = path
        self.database = path / "store" / "rocksdb"
        self.spool = path / "history" / "n1"
        self.spool.mkdir(parents=True)
        self.setting = HistorySetting(HISTORY, str(path))
        self.files = open_history(path)
        self.open()

    def open(self):
        self.engine = RocksDbEngine(self.path / "store", lambda callback: callback(), keeps_logs=True)

    def mark(self, second, run=1, opens=False):
        standing = [(Space.META, STANDING_KEY, msgspec.msgpack.encode(STANDING))] if opens else []
        row = add_checksum(msgspec.msgpack.encode(Mark(HISTORY, Position(run, second), 1)))
        self.engine.write([*standing, (Space.META, MARK_KEY, row)])

    def finish_log(self):
        self.engine.close()
        self.open()

    def cut(self):
        spool = Spool(self.spool, self.database, "n1", self.setting)
        list(spool.cut())
        return spool

    def history(self, *bases):
        return NodeHistory(read_segments(self.files, "n1", {}), bases)

    def seconds(self, *bases):
        return [(span.first_s, span.last_s) for span in self.history(*bases).spans()]

    def replayed(self, second, run=1):
        route = self.history().route(Position(run, second))
        reader = SegmentReader(self.files, "n1", [KEY], self.path, route.segments)
        with closing(ScratchStore(self.path / f"replayed{second}")) as store, closing(reader):
            replay(store, route, second, reader.steps)
            return [dict(store.scan(space, b"", b"\xff")) for space in Space]


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path)
    store.mark(100, opens=True)
    yield store
    store.engine.close()


@pytest.mark.extended
def test_each_second_replays_to_the_store_at_its_mark(store):
    rng, expected = random.Random(1), {}
    for second in range(101, 107):
        for _ in range(30):
            space, key = rng.choice([Space.DATA, Space.HINTS]), b"k%d" % rng.randrange(20)
            value = rng.choice([None, b"", rng.randbytes(200), rng.randbytes(70_000)])
            store.engine.write([(space, key, value), (Space.META, b"tail 1 %d" % rng.randrange(3), value)])
            if rng.random() < 0.05:
                store.engine.delete_range(space, b"k1", b"k3")
        expected[second] = [dict(store.engine.scan(space, b"", b"\xff")) for space in Space]
        del expected[second][Space.META][STANDING_KEY]
        store.mark(second)
        store.engine.write([(Space.DATA, b"after the mark", b"%d" % second)])
        if second % 3 == 0:
            store.finish_log()
        if second % 2 == 0:
            store.cut()
    assert {second: store.replayed(second) for second in expected} == expected
    assert remove_read_logs(store.spool, store.database, HISTORY) < 100, "only the last write is unread"
    assert len(archived_logs(store.database)) <= 1, "logs that were read are removed"


def test_other_metadata_stays_on_the_node(store):
    store.engine.write([(Space.META, b"ledger", b"the secret"), (Space.META, b"tail 1", b"entry")])
    store.mark(101)
    store.cut()
    assert store.replayed(101)[Space.META] == {b"tail 1": b"entry"}


@pytest.mark.parametrize(("space", "last_s"), [(Space.META, 110), (Space.DATA, 101), (Space.HINTS, 101)])
def test_a_restart_leaves_a_gap_only_if_a_write_precedes_its_first_mark(store, space, last_s):
    store.mark(101)
    store.finish_log()
    store.engine.write([(space, b"key", b"value")])
    store.mark(110, run=2, opens=True)
    store.mark(111, run=2)
    store.cut()
    assert store.seconds() == [(101, last_s), (111, 111)]


def test_a_dropped_log_leaves_a_gap_until_the_next_base(store):
    store.mark(101)
    store.cut()
    for second in (102, 103):
        store.finish_log()
        store.mark(second)
    [log for log in archived_logs(store.database) if log.stat().st_size][-1].unlink()
    store.mark(104)
    assert store.cut().is_broken and store.seconds() == [(101, 101)]
    store.mark(104, run=2, opens=True)
    for second in (105, 106):
        store.mark(second, run=2)
    assert not store.cut().is_broken and store.seconds() == [(101, 101)]
    assert store.seconds(Base(2, 104, 105)) == [(101, 101), (106, 106)]


@pytest.mark.extended
def test_a_torn_batch_at_the_end_of_a_log_is_not_shipped(store):
    store.mark(101)
    store.engine.write([(Space.DATA, b"torn", bytes(100))])
    log = max(store.database.glob("*.log"))
    whole = log.read_bytes()
    log.write_bytes(whole[:-10])
    store.cut()
    log.write_bytes(whole)
    store.mark(102)
    store.cut()
    assert store.replayed(101)[Space.DATA] == {} and store.replayed(102)[Space.DATA] == {b"torn": bytes(100)}


@pytest.mark.extended
def test_an_encrypted_segment_cannot_stand_in_for_another(store):
    pytest.importorskip("cryptography.cobblestone")
    store.setting = HistorySetting(HISTORY, str(store.path), KEY.id, KEY.for_history().secret)
    for second in (101, 102):
        store.engine.write([(Space.DATA, b"k", b"%d" % second)])
        store.mark(second)
        store.cut()
    assert store.replayed(101)[Space.DATA] == {b"k": b"101"}
    *_, first, second = spooled_segments(store.spool)
    second.write_bytes(first.read_bytes())
    with pytest.raises(DamagedRecord):
        store.replayed(102)


def test_a_full_spool_drops_its_newest_segments_and_keeps_the_earlier_seconds(store):
    for second in (101, 102, 103):
        store.mark(second)
        store.cut()
    segments, logs = held_files(store.spool, store.database)
    assert trim(segments, logs, sum(segments.values()) - 1) == 1
    store.mark(104)
    store.cut()
    assert store.seconds() == [(101, 102)]
    store.finish_log()
    trim(*held_files(store.spool, store.database), 0)
    assert not any(size for files in held_files(store.spool, store.database) for size in files.values())


def test_pruning_removes_old_segments_of_this_node_and_of_former_members_only(store):
    for second in (101, 102):
        store.mark(second)
        store.cut()
    for other in ("member", "former"):
        (store.spool.parent / other).mkdir()
        for file in store.spool.iterdir():
            (store.spool.parent / other / file.name).write_bytes(file.read_bytes())
    prune_history(store.files, "n1", ["n1", "member"], 102)
    left = {one: [found.last_s for found in read_segments(store.files, one, {})] for one in store.files.folders()}
    assert left == {"former": [102], "member": [100, 101, 102], "n1": [102]}
    assert len(list(store.spool.glob("*.description"))) == 1


def test_pruning_removes_all_but_a_refused_segment_and_its_description(store, monkeypatch):
    for second in (101, 102):
        store.mark(second)
        store.cut()
    former = shutil.copytree(store.spool, store.spool.with_name("former"))
    retained, unlink = min(former.glob("*.segment")), Path.unlink

    def unlink_unless_retained(file, **options):
        if file == retained:
            raise PermissionError
        unlink(file, **options)

    monkeypatch.setattr(Path, "unlink", unlink_unless_retained)
    with pytest.raises(PermissionError):
        prune_history(store.files, "n1", ["n1"], 103)
    assert [len(read_segments(store.files, one, {})) for one in ("former", "n1")] == [1, 0]
    assert not list(store.spool.glob("*.description"))


def test_records_from_tails_stay_out_of_the_store_from_which_a_later_second_continues(tmp_path):
    with closing(ScratchStore(tmp_path / "store")) as store:
        store.apply((), [{b"applied": b"record"}])
    unchanged = _add_to_store(tmp_path / "store", [(b"only in a tail", b"record")])
    for path, keys in [(tmp_path / "store", [b"applied", b"only in a tail"]), (unchanged, [b"applied"])]:
        with closing(ScratchStore(path)) as store:
            assert [key for key, _ in store.scan(Space.DATA, b"", b"\xff")] == keys


def test_segments_are_downloaded_in_parallel_and_leave_no_files(tmp_path):
    together = threading.Barrier(SEGMENTS_IN_FLIGHT, timeout=30)

    def pieces(folder, name):
        together.wait()
        yield b"no table"

    segments = [Segment(n, n + 1, Description(1, None, None), str(n)) for n in range(SEGMENTS_IN_FLIGHT)]
    reader = SegmentReader(SimpleNamespace(pieces=pieces), "n1", [], tmp_path, segments)
    with closing(reader), pytest.raises(DamagedRecord, match="segment 3 is damaged"):
        next(reader.steps(segments[3]))
    assert not list(tmp_path.iterdir())
