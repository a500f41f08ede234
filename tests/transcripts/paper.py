"""The scenes of `docs/internals/paper-transcripts.md`: one for each section of the Dynamo paper."""

from functools import partial

from quorate.base.admission.background import WINDOW_MS
from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.dynamo.quorum.messages import ForwardGet, ForwardReply, HintedWrite, Read, Write
from quorate.dynamo.repair import messages as repair
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.membership import Replace
from quorate.metadata.paxos import protocol as paxos
from quorate.replica.tombstones.messages import HoldsAsk, HoldsTreesAsk
from tests.support.clusters.exchange_cluster import run_exchange
from tests.support.clusters.membership_cluster import JOIN, ask, candidacy
from tests.support.clusters.small_cluster import messages_to, no_messages
from tests.transcripts import notation
from tests.transcripts.scene import Scene

EXCHANGE = (repair.TreeRoots, repair.TreeSums, repair.RecentKeys, repair.ChosenKeys, repair.LeafKeys, repair.FillKeys)


def interface() -> Scene:
    scene = Scene()
    scene.put(1, "milk")
    scene.show(Read, Write)
    read = scene.get(1)
    scene.put(1, "tea", read.context)
    return scene


def partitioning() -> Scene:
    scene = Scene(4)
    scene.show(Write)
    for key in ("items", "{ann}.cart", "{ann}.total"):
        scene.redis(f"CLUSTER KEYSLOT b:{key}", 1)
        replicas, fallbacks = scene.cluster.preference_list(key.encode())
        scene.note(f"replicas: {notation.nodes(replicas)}; fallbacks: {notation.nodes(fallbacks)}")
    return scene


def replication() -> Scene:
    scene = Scene(4)
    scene.show(Write)
    scene.put(1, "milk")
    scene.note_records()
    return scene


def versioning() -> Scene:
    scene = Scene()
    context = scene.put(1, "milk").context
    scene.note_records()
    scene.show(Write, only=messages_to([3]))
    scene.put(1, "tea", context)
    scene.put(2, "eggs", context)
    scene.put(1, "tea+eggs", scene.get(1).context)
    return scene


def cart() -> Scene:
    scene = Scene(defaults=BucketProperties(n=3, r=1, w=1))
    scene.redis("SADD b:items milk tea", 1)
    scene.note_records()
    scene.show(Write)
    scene.note("n3 is cut off")
    scene.cluster.isolate(3)
    scene.redis("SREM b:items milk", 1)
    scene.redis("SADD b:items eggs", 3)
    scene.note_records()
    scene.note("the network heals")
    scene.cluster.heal()
    scene.run(3_000)
    scene.note_records()
    return scene


def quorums() -> Scene:
    scene = Scene()
    scene.show(Read, Write)
    scene.loses = messages_to([3], (Read, Write))
    scene.put(1, "milk")
    scene.get(1)
    return scene


def hinted_handoff() -> Scene:
    scene = Scene(4)
    scene.show(Write, HintedWrite)
    scene.note("n3 is cut off")
    scene.cluster.isolate(3)
    scene.put(1, "milk")
    scene.note("the network heals")
    scene.cluster.heal()
    scene.cluster.run_until(lambda: not scene.cluster.hints())
    scene.note_records()
    return scene


def anti_entropy() -> Scene:
    scene = Scene()
    scene.put(1, "milk")
    scene.put_missed_by(3, 1, "tea")
    scene.note_records()
    scene.show(*EXCHANGE, Write)
    run_exchange(scene.cluster, 3, 1)
    scene.note_records()
    return scene


def membership() -> Scene:
    scene = Scene()
    scene.cluster.starts_newcomers = False
    scene.cluster.wait_to_join(4)
    scene.show(paxos.Prepare, paxos.Promise, paxos.Accept, paxos.Assent, paxos.Announcement)
    scene.arrow("client", "n1", "join n4")
    scene.cluster.begin(1, JOIN)
    return scene


def discovery() -> Scene:
    scene = Scene()
    scene.show(paxos.Accept)

    def ask_to_join() -> None:
        request = candidacy(4)
        scene.arrow("n4", "n1", notation.message(request))
        scene.arrow("n1", "n4", notation.message(ask(scene.cluster, request)))

    ask_to_join()
    scene.arrow("client", "n1", "join n4")
    scene.cluster.begin(1, JOIN)
    ask_to_join()
    return scene


def failure_detection() -> Scene:
    scene = Scene()
    scene.put(1, "milk")

    def note_opinions() -> None:
        avoiding = [number for number in (1, 3) if not scene.cluster.nodes[number].peers.usable(2)]
        scene.note(f"n2 is avoided by: {notation.nodes(avoiding) or 'no node'}")

    scene.note("messages from n1 to n2 are lost, and requests time out")
    scene.loses = lambda sender, target, message: (sender, target) == (1, 2)
    peers = scene.cluster.nodes[1].peers
    scene.cluster.run_until(lambda: scene.get(1, r=3) and not peers.usable(2))
    note_opinions()
    scene.show(Read)
    scene.get(1)
    scene.note("the network heals")
    scene.loses = no_messages
    scene.show(Probe, ProbeReply, only=lambda sender, target, message: {sender, target} == {1, 2})
    scene.cluster.run_until(lambda: peers.usable(2), step_ms=1)
    note_opinions()
    return scene


def adding_nodes() -> Scene:
    scene = Scene()
    scene.put(1, "milk")
    scene.note_records()
    scene.cluster.wait_to_join(4)
    scene.show(repair.FillKeys, HoldsAsk, HoldsTreesAsk)
    scene.arrow("client", "n1", "replace n3 by n4")
    scene.cluster.begin(1, Replace("n3", by="n4"))
    scene.cluster.until_steady()
    scene.run(10_000)
    scene.note_records()
    return scene


def read_repair() -> Scene:
    scene = Scene()
    scene.put(1, "milk")
    scene.put_missed_by(3, 1, "tea")
    scene.note_records()
    scene.show(Read, Write)
    scene.get(1)
    scene.run(500)
    scene.note_records()
    return scene


def durability() -> Scene:
    scene = Scene()
    scene.show(Write)

    def finish_sync(number: int) -> None:
        scene.note(f"n{number}'s disk finishes its sync")
        for done in scene.cluster.engines[number].held_syncs:
            done(None)

    for number in (2, 3):
        scene.cluster.engines[number].held_syncs = []
        scene.cluster.world.at(5 * number, partial(finish_sync, number))
    scene.put(1, "milk")
    return scene


def coordination() -> Scene:
    scene = Scene(4)
    scene.put(1, "milk")
    scene.show(ForwardGet, ForwardReply, Read)
    scene.get(4)
    scene.get(1)
    return scene


def background_work() -> Scene:
    scene = Scene()
    scene.put(1, "milk")
    budget = scene.cluster.nodes[1].load.background
    world = scene.cluster.world
    for delay_ms in (1, 1, 1, 5, 5, 5):
        scene.cluster.delay_ms[1] = delay_ms
        end_ms = world.now_ms + WINDOW_MS
        while world.now_ms < end_ms:
            scene.get(1)
        scene.note(f"round trips of {2 * delay_ms:2} ms: {budget.rate_per_s:6,.0f} background operations a second")
    return scene
