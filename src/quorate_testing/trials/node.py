"""The node process of a trial: the production node, with a recorded store and an adjustable clock.

    python -m quorate_testing.trials.node --name n1 --data DIR --cluster FILE --record DIR --clock FILE

It dies with the process that started it, even while it is paused and cannot notice that its stdin has ended.
"""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

from quorate._platform import die_with_parent
from quorate.base.errors import QuorateError
from quorate.base.ports import Engine
from quorate.server.configuration import load_configuration
from quorate.server.process import run_node
from quorate_testing.trials.clocks import OffsetClock
from quorate_testing.trials.recording import RecordingEngine

JOIN_SETTINGS = ("join", "host", "client_listen", "peer_listen")
"""The additional settings that a node needs if it is not in the cluster file."""


def main(beneath: Callable[[Engine, str], Engine] = lambda engine, name: engine) -> int:
    """Run the node named on the command line.

    Tests use `beneath` to wrap the engine below `RecordingEngine`, and so plant damage that is not recorded.
    """
    parser = argparse.ArgumentParser(description="One node of a trial; trials start it.")
    for option in ("name", "data", "cluster", "record", "clock"):
        parser.add_argument(f"--{option}", required=True)
    for option in JOIN_SETTINGS:
        parser.add_argument(f"--{option.replace('_', '-')}")
    options = parser.parse_args()
    die_with_parent()
    clock = OffsetClock(Path(options.clock))
    clock.listen()
    settings = {name: getattr(options, name) for name in ("name", "data", "cluster", *JOIN_SETTINGS)}
    configuration = load_configuration(None, {**settings, "allow_clear_text": True})

    def watch(engine: Engine) -> Engine:
        return RecordingEngine(beneath(engine, options.name), Path(options.record), options.name)

    try:
        return run_node(configuration, attached=True, wrap_engine=watch, clock=clock)
    except QuorateError as error:
        sys.stderr.write(f"{options.name} does not start: {error}\n")
        return 1


if __name__ == "__main__":
    sys.exit(main())
