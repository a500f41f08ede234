"""A trial node whose store loses data: when n2 is closed, some of its records disappear.

The loss happens below the layer that records writes, as a disk's would.
"""

import sys
from typing import Any, cast

from quorate.base.ports import Engine, Space
from quorate_testing.sim.base.buckets import BUCKET_REGISTERS
from quorate_testing.trials.node import main

FORGOTTEN_MAX = 5


class ForgetfulEngine:
    """An engine wrapper that drops some records when it is closed."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)

    def close(self) -> None:
        # Spare `conflicts=none` keys, because a trial does not compare their replicas.
        keys = [key for key, _ in self._engine.scan(Space.DATA, b"", b"\xff") if BUCKET_REGISTERS not in key]
        self._engine.write([(Space.DATA, key, None) for key in keys[:FORGOTTEN_MAX]])
        self._engine.close()


def make_forgetful_on_n2(engine: Engine, name: str) -> Engine:
    """Return `engine`, or for n2 a wrapper that loses records."""
    return cast(Engine, ForgetfulEngine(engine)) if name == "n2" else engine


if __name__ == "__main__":
    sys.exit(main(make_forgetful_on_n2))
