"""Resetting a HyperLogLog sketch up to any of its writes keeps exactly the elements that were added later."""

import random

import pytest

from quorate.base.hyperloglog import registers_of
from quorate.storage.element_types import Element
from quorate.values.crdt.sketches import Sketch, sketch_in
from quorate.values.elements.elements import HYPERLOGLOG


@pytest.mark.parametrize("seed", range(3))
def test_a_hyperloglog_reset_keeps_elements_added_later(seed: int) -> None:
    rng = random.Random(seed)
    events = [[b"%d" % rng.randrange(30_000) for _ in range(rng.choice((0, 1, 5, 2_000)))] for _ in range(40)]
    sketch = Sketch(registers_of(events[0]), 1, 0, 0)
    for time, elements in enumerate(events[1:], 1):
        sketch = sketch_in(
            Element(HYPERLOGLOG, 1, 1, 0, sketch.with_registers(registers_of(elements), 2 * time).encoded())
        )
    assert sketch.thinned_bytes
    for seen in rng.sample(range(len(events)), 4):
        rest = sketch.without_log_until(2 * rng.randint(0, seen)).after_reset(2 * seen)
        assert rest.registers == registers_of([one for elements in events[seen + 1 :] for one in elements])
        assert rest.after_reset(2 * seen) == rest
