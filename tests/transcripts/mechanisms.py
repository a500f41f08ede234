"""The scenes of `docs/internals/transcripts.md`: mechanisms that the Dynamo paper does not have."""

from quorate.dynamo.quorum.messages import Read, Write
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Replace
from quorate.node.available.leases.messages import LeaseAsk, LeaseEnd, LeaseReply
from quorate.replica.consensus import messages as group
from quorate.replica.tombstones.messages import Collect, CollectAsk
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.small_cluster import messages_to
from tests.support.scenarios.collecting import GRACE_HOURS, OPTIONS, QUIET_MS, sweep
from tests.transcripts import notation
from tests.transcripts.scene import Scene


def second_rounds() -> Scene:
    scene = Scene()
    scene.put_missed_by(1, 2, "milk")
    scene.note_records()
    scene.show(Write)
    scene.put(1, "tea")
    scene.note_records()
    return scene


def retries() -> Scene:
    scene = Scene()
    scene.show(Write, only=messages_to([3]))
    scene.put(1, "milk", operation=7)
    scene.note("the first client misses that reply, and another client writes")
    scene.put(1, "tea", operation=8)
    scene.note("the first client retries at another node")
    scene.put(2, "milk", operation=7, repeated=True, age_ms=30)
    scene.note_records()
    return scene


def leases() -> Scene:
    scene = Scene()
    scene.redis("ZADD b:items 1 milk 2 tea 3 eggs", 1)
    scene.note_records()
    scene.note("the link between n1 and n2 fails, so both coordinate")
    scene.cluster.cut(1, 2)
    scene.run(10)
    scene.show(LeaseAsk, LeaseReply, LeaseEnd, Write, with_replies=False)
    scene.redis("ZPOPMIN b:items", 1, 2)
    return scene


def takeovers() -> Scene:
    scene = Scene(defaults=BucketProperties(n=3, r=2, w=2, conflicts="none", strict=True))
    scene.redis("SET b:items milk", 1)
    scene.run(1_000)
    scene.show(group.Prepare, group.Promise, group.Accept, group.Accepted, group.LoadAsk, ForwardPut)
    scene.loses = lambda sender, target, message: (sender, target) == (1, 2)
    scene.redis("SET b:items tea", 1)
    scene.note("n1 dies")
    scene.cluster.kill(1)
    scene.redis("GET b:items", 2)
    return scene


def tombstones() -> Scene:
    scene = Scene(4, options=OPTIONS)
    scene.put(1, "milk")
    scene.redis("DEL b:items", 1)
    scene.note_records()
    scene.note("the grace period passes")
    scene.cluster.wait(GRACE_HOURS + 1)
    scene.show(CollectAsk, Collect, only=messages_to([2, 4]))
    sweep(scene.cluster)
    scene.note("n1 waits until no older message can be in flight")
    scene.run(QUIET_MS + 1_000)
    scene.note_records()
    return scene


def plans() -> Scene:
    scene = Scene()
    cluster = scene.cluster
    cluster.reports_plan_progress = False
    cluster.wait_to_join(4)
    scene.show(Read, Write, with_replies=False)
    scene.arrow("client", "n1", "replace n3 by n4")
    cluster.begin(1, Replace("n3", by="n4"))
    for stage in (Stage.CONNECT, Stage.READ_OLD, Stage.READ_NEW, None):
        cluster.run_until(lambda stage=stage: cluster.stage(1) is stage, step_ms=1)
        scene.run(10)
        scene.note(notation.ring(cluster.nodes[1].rings.chain.confirmed))
        if stage is Stage.READ_OLD:
            scene.put(1, "milk")
        if stage in (Stage.READ_OLD, Stage.READ_NEW):
            scene.get(1, r=3)
    return scene
