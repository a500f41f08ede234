"""The keys of a window include all that its two ends may disagree on."""

from types import SimpleNamespace

from quorate.interface.backups.history import Description, Position, Segment
from quorate.server.backups.history import written_keys


def test_a_backup_in_the_first_second_of_a_window_hides_no_write(monkeypatch, tmp_path):
    segments = [
        Segment(9, 10, Description(1, None, None), "before the window"),
        Segment(10, 10, Description(2, Position(1, 10), None), "before the backup"),
        Segment(10, 11, Description(2, None, None), "after the backup"),
        Segment(11, 12, Description(2, None, None), "after the window"),
    ]

    def steps(segment):
        return [SimpleNamespace(second=segment.last_s, name=segment.name)]

    monkeypatch.setattr(written_keys, "SegmentReader", lambda *_: SimpleNamespace(steps=steps, close=lambda: None))
    monkeypatch.setattr(written_keys, "records_in", lambda step: [(step.name, b"")])
    monkeypatch.setattr(written_keys, "_keys_decided_by", lambda name, body: [name])
    catalog = SimpleNamespace(segments={"n1": segments}, files=None)
    assert list(written_keys.written_keys(catalog, 10, 11, [], tmp_path)) == ["before the backup", "after the backup"]
