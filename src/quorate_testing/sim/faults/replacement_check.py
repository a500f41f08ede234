"""Checks that the cluster removes a host automatically only if it may, judging by the simulated network itself."""

from typing import Final

from quorate.dynamo.ring.transition import Transition
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.cluster.cluster import Cluster

CHECK_NAME: Final = "replacement"
SAMPLE_MS: Final = 200


class ReplacementCheck:
    def __init__(self, cluster: Cluster, delay_s: int) -> None:
        self._cluster = cluster
        self._delay_ms = 1000 * delay_s
        self._alone_ms: dict[int, int] = {}
        self._overdue: set[int] = set()
        """Members that no other host has reached for the whole delay. They stay, because a proposal can be late."""

    def sample(self) -> None:
        """Call this every `SAMPLE_MS`."""
        cluster = self._cluster
        members = cluster.ring.members
        running = [one for one in members if cluster.machines[one.number].node is not None]
        for member in members:
            others = [cluster.network.transport_of(one.number) for one in running if one.host != member.host]
            is_reached = any(transport.connected(member.number) for transport in others)
            self._alone_ms[member.number] = 0 if is_reached else self._alone_ms.get(member.number, 0) + SAMPLE_MS
            if self._alone_ms[member.number] >= self._delay_ms - 2 * SAMPLE_MS:
                self._overdue.add(member.number)

    def judge(self, plan: Transition) -> list[Violation]:
        """Check an automatic plan that has just begun."""
        gone = plan.stopped
        dead = next(one for one in plan.before.members if one.number in gone)
        before, after = (
            [one for one in side.members if one.region == dead.region] for side in (plan.before, plan.after)
        )
        buckets = self._cluster.rings.newest.metadata.buckets.all_properties().values()
        hosts_needed = min(max(bucket.n for bucket in buckets), len({one.host for one in before}))
        faults = {
            "it was reachable within the delay": not self._overdue.issuperset(gone),
            "that is not one whole host": set(gone) != {one.number for one in before if one.host == dead.host},
            "too few hosts remain": len({one.host for one in after}) < hosts_needed,
            "a zone is given up": len({one.zone for one in after}) < len({one.zone for one in before}),
            "a bucket has w=1": any(one.w == 1 and not (one.placement or plan.before.further) for one in buckets),
        }
        return [
            Violation(CHECK_NAME, f"{gone} was removed, although {text}") for text, found in faults.items() if found
        ]
