"""`quorate start`, with a wall clock that follows the file DATA.clock (`quorate_testing.trials.clocks`)."""

import signal
import sys
from pathlib import Path

from quorate.cli.main import main
from quorate.server import process
from quorate_testing.trials.clocks import OffsetClock


def new_clock() -> OffsetClock:
    clock = OffsetClock(Path(sys.argv[sys.argv.index("--data") + 1]).with_suffix(".clock"))
    clock.listen()
    return clock


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # The supervisor has no clock. Its forks inherit the patch.
    process.SystemClock = new_clock
    main(sys.argv[1:])
