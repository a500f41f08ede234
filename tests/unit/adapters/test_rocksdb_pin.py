"""The memory that pinned snapshots hold is bounded."""

from contextlib import closing
from pathlib import Path

import pytest

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.errors import Overloaded
from quorate.base.limits import KIB, MIB
from quorate.base.ports import Space


@pytest.mark.extended
def test_a_new_snapshot_is_refused_while_open_snapshots_hold_too_much_memory(tmp_path: Path) -> None:
    with closing(RocksDbEngine(tmp_path, lambda callback: callback(), write_buffer_bytes=4 * MIB)) as engine:
        pins = []
        with pytest.raises(Overloaded):
            for number in range(100):
                engine.write([(Space.DATA, b"k", bytes([number]) * 600 * KIB)])
                pins.append(engine.pin())
                engine._families[Space.DATA].flush()
        assert [value[0] for pin in pins for _, value in pin.scan(b"k", b"l")] == list(range(len(pins)))
        for pin in pins:
            pin.close()
        engine.pin().close()
