"""Planted bugs in the history, from which any second can be restored."""

from typing import Any, Final

from quorate.replica.history import roll_forward
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.network.transport import SimTransport
from quorate_testing.sim.transactions.features import BANK, CONTENTION, HISTORY
from quorate_testing.sim.transactions.history import CHECK_NAME

_TRANSFERS: Final = SimOptions(
    workload="transactions", nodes=5, seconds=2, clients=3, faults=(), features=(BANK, CONTENTION, HISTORY)
)
_WHY: Final = "only this workload keeps a history"


@mutant("Each node cuts its log by its own clock, and sends no marks.", (CHECK_NAME,), _TRANSFERS, _WHY)
def marks_are_not_sent(patches: Patches) -> None:
    patches.replace(SimTransport, "set_preface", lambda self, message: None)


@mutant("A restore to a second ignores the entries that are only in tails.", (CHECK_NAME,), _TRANSFERS, _WHY)
def a_second_lacks_its_tails(patches: Patches) -> None:
    def no_records(tails: dict[int, Any]) -> dict[int, list[tuple[bytes, bytes]]]:
        return {number: [] for number in tails}

    patches.replace(roll_forward, "unapplied_records", no_records)
