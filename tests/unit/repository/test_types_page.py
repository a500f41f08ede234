"""Every row of the table of types in docs/build/types.md is run on the two sides of a partition."""

import re
from typing import Any, Final

import pytest

from quorate.api.resp.server import RespServer
from quorate.base.keyspace import split_name
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.documents import DOCS
from tests.support.protocols.resp_session import Session

PAGE_TEXT: Final = (DOCS / "build" / "types.md").read_text(encoding="utf-8")
MERGE_SECTION: Final = PAGE_TEXT.partition("\n## How changes merge\n")[2].partition("\n## ")[0]
TABLE_CELLS: Final = [line.strip("|").split("|") for line in MERGE_SECTION.splitlines() if line.startswith("|")]
ROWS: Final = [cells[1:] for cells in TABLE_CELLS[2:]]
"""The table's rows without their explanations: the initial value, each side's commands, and the result."""
assert ROWS, "the table was not found"
HEAL_MS: Final = 5_000


def text_of(reply: Any) -> str:
    """A reply as the page shows it."""
    if isinstance(reply, list):
        return " ".join([text_of(part) for part in reply])
    return reply.decode() if isinstance(reply, bytes) else str(reply)


class PartitionedCluster:
    """Four nodes, of which three are replicas of `name`. The partition separates one replica from the other two."""

    def __init__(self, name: str) -> None:
        self.cluster = SmallCluster(size=4)
        bucket, key = split_name(name.encode())
        coordinator = self.cluster.nodes[1].router
        replicas = coordinator.place(self.cluster.nodes[1].view.bucket(bucket), bucket, key)[1].read_replicas
        self.sides = [replicas[0], replicas[1]]
        """A replica on each side."""
        self._one_side = [node for node in self.cluster.nodes if node not in replicas[1:]]

    def call(self, node: int, line: str) -> str:
        ports = self.cluster.ports[node]
        session = Session(server=RespServer(self.cluster.nodes[node], ports, ports))
        session.send(line)
        for _ in range(1_000):
            self.cluster.world.run(1)
            if replies := session.replies():
                return text_of(replies[0])
        raise AssertionError(f"no reply to {line}")

    def example(self, cell: str, node: int) -> None:
        """Run the command in a cell of the table, and check its reply if the cell shows one."""
        if not cell.strip():
            return
        [(line, expected)] = re.findall(r"^ `([^`]+)`(?: → (.+?))? $", cell)
        reply = self.call(node, line)
        if line.startswith("TTL"):
            assert int(reply) == pytest.approx(int(expected), abs=2 * HEAL_MS / 1000)
        else:
            assert reply == expected or not expected, line
            assert not re.match("[A-Z]+ ", reply), reply

    def part(self) -> None:
        for one in self._one_side:
            for other in set(self.cluster.nodes) - set(self._one_side):
                self.cluster.cut(one, other)
        self.cluster.world.run(10)

    def heal(self) -> None:
        self.cluster.heal()
        self.cluster.world.run(HEAL_MS)


@pytest.mark.parametrize("smaller_side_first", [True, False])
@pytest.mark.parametrize("row", ROWS, ids=lambda row: " ".join(re.findall(r"`(\w+)", row[1] + row[2])))
@pytest.mark.extended
def test_every_row_of_the_documented_types_table_matches_the_behaviour_of_a_cluster(
    row: list[str], smaller_side_first: bool
) -> None:
    before, one, other, result = row
    partitioned = PartitionedCluster(result.split()[1].rstrip("`"))
    first, second = partitioned.sides if smaller_side_first else reversed(partitioned.sides)
    partitioned.example(before, second)
    partitioned.part()
    partitioned.example(one, first)
    partitioned.example(other, second)
    partitioned.heal()
    for node in partitioned.cluster.nodes:
        partitioned.example(result, node)


@pytest.mark.parametrize(
    ("removal", "left"), [("SREM milk fresh", "hash"), ("DEL milk", "none"), ("SET milk 1", "string")]
)
def test_after_concurrent_writes_of_two_types_the_later_type_hides_the_earlier_one(removal: str, left: str) -> None:
    partitioned = PartitionedCluster("milk")
    first, second = partitioned.sides
    partitioned.part()
    partitioned.call(first, "HSET milk price 2")
    partitioned.call(second, "SADD milk fresh")
    partitioned.heal()
    assert partitioned.call(first, "TYPE milk") == "set"
    partitioned.call(second, removal)
    assert partitioned.call(first, "TYPE milk") == left
    partitioned.call(second, "DEL milk")
    assert partitioned.call(first, "HGETALL milk") == ""
