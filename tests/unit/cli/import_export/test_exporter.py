"""What an export contains, and how much of it is in memory."""

import asyncio

import pytest

from quorate.base.errors import CallerError
from quorate.cli.common.retry import RetryWindow
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.import_export.exporter import Exporter


@pytest.mark.parametrize(
    ("key", "values", "line"),
    [
        (b"a", [Value(b'{"x": 1.10, "y": 1e400}', "application/json", 0)],
         b'{"key":"a","content_type":"application/json","value":{"x": 1.10, "y": 1e400}}\n'),
        (b"a", [Value(b'{"x":\n1.10}', "application/json", 0)],
         b'{"key":"a","content_type":"application/json","value":{"x":1.10},"value_base64":"eyJ4IjoKMS4xMH0="}\n'),
        (b"a", [Value(b"text", "text/plain", 1_700_000_000_123)],
         b'{"key":"a","content_type":"text/plain","value":"text","expires":"2023-11-14T22:13:20.123000Z"}\n'),
        (b"\xff", [Value(b"\xff", "", 0)], b'{"key_base64":"/w==","content_type":"","value_base64":"/w=="}\n'),
        (b"a", [Value(b"1", "t/p", 0), Value(b"2", "t/p", 0)],
         b'{"key":"a","siblings":[{"content_type":"t/p","value":"1"},{"content_type":"t/p","value":"2"}]}\n'),
    ],
)  # fmt: skip
def test_each_line_of_an_export_is_a_json_object_with_a_key_and_its_values(
    key: bytes, values: list[Value], line: bytes
) -> None:
    assert write_line(key, values) == line


class FakeSource:
    """A bucket with the keys 0 to 99 on pages of 30. Those that end in 7 were deleted, and with `bad`, key 50 fails."""

    def __init__(self, bad: bool) -> None:
        self.bad = bad
        self.gets_in_flight = self.most_in_flight = 0

    async def page(self, cursor: str):
        first = int(cursor or 0)
        rows = [(str(number), []) for number in range(first, min(100, first + 30))]
        return rows, str(first + 30) if first < 90 else ""

    async def get(self, key: str) -> list[Value]:
        self.gets_in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.gets_in_flight)
        try:
            for _ in range(1 + int(key) % 4):
                await asyncio.sleep(0)
            if self.bad and key == "50":
                raise CallerError("bad")
            return [] if key.endswith("7") else [Value(key.encode(), "", 0)]
        finally:
            self.gets_in_flight -= 1


def test_an_export_has_every_key_and_reads_only_a_few_at_a_time() -> None:
    async def export(source: FakeSource) -> list[bytes]:
        pages: list[int] = []
        lines = [line async for line in Exporter(source, RetryWindow(), 5, pages.append).lines()]
        assert pages == [30, 60, 90, 100]
        return lines

    source = FakeSource(bad=False)
    keys = [b"%d" % number for number in range(100) if number % 10 != 7]
    assert asyncio.run(export(source)) == [write_line(key, [Value(key, "", 0)]) for key in keys]
    assert source.most_in_flight == 5


def test_an_export_that_fails_leaves_nothing_running() -> None:
    async def export(source: FakeSource) -> None:
        with pytest.raises(CallerError, match="bad"):
            async for _ in Exporter(source, RetryWindow(), 5).lines():
                pass
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(export(FakeSource(bad=True)))
