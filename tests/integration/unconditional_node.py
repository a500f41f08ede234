"""A faulty node for trials: it applies each write to a `conflicts=none` key even if the write's condition fails."""

import sys

from quorate._compiled import run_upon_sources
from quorate.values.consensus.next_values import ConsensusValue
from quorate_testing.trials.node import main

if __name__ == "__main__":
    run_upon_sources()  # Compiled code cannot be patched.
    ConsensusValue._meets_condition = lambda self, request: True  # type: ignore[method-assign]
    sys.exit(main())
