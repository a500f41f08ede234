"""Adapts the simulator's storage engine to the conformance tests that every engine must pass."""

from quorate.base.errors import StorageError
from quorate.base.ports import Engine
from quorate_testing.sim.base.loop import Process, VirtualLoop
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.machine.disk import Disk, SimEngine


class SimulatedEngines:
    """Opens engines on one simulated disk, each in a new simulated process."""

    kind = "sim"

    def __init__(self, seed: int = 0) -> None:
        self.world = VirtualLoop()
        self.disk = Disk(self.world, Streams(seed).stream("disk"))
        self.process = Process(self.world)
        self.processes: list[Process] = []

    def open(self, name: str = "n1") -> SimEngine:
        self.process = Process(self.world)
        self.processes.append(self.process)
        return self.disk.open(self.process)

    def reopen(self, closed: Engine) -> SimEngine:
        return self.open()

    def sync(self, engine: Engine) -> StorageError | None:
        answers: list[StorageError | None] = []
        engine.sync(answers.append)
        assert not answers, "the answer comes on the loop, not within the call"
        self.world.run_until(self.world.now_us + 1_000_000)
        assert len(answers) == 1
        return answers[0]

    def die(self) -> None:
        self.process.kill()
