"""The codec for all messages between nodes. To add a message, define it in one of the modules listed below."""

from typing import Final

from quorate.dynamo.gossip import gossip as gossip_protocol
from quorate.dynamo.gossip import messages as gossip
from quorate.dynamo.quorum import batch_messages as batches
from quorate.dynamo.quorum import messages as quorum
from quorate.dynamo.repair import messages as repair
from quorate.interface.notifications import messages as notifications
from quorate.metadata import messages as membership
from quorate.metadata.paxos import protocol as ring_paxos
from quorate.net.codec import Codec
from quorate.node.admin.history import messages as history
from quorate.node.admin.reports import messages as reports
from quorate.node.available.expiry import messages as expiry
from quorate.node.available.leases import messages as leases
from quorate.node.available.multi_puts import messages as multi_puts
from quorate.node.common.buckets import messages as buckets
from quorate.node.common.health import messages as health
from quorate.node.common.introductions import messages as peers
from quorate.node.common.limits import messages as size_limits
from quorate.node.common.links import messages as links
from quorate.node.common.peers import messages as node_peers
from quorate.node.common.regions import messages as regions
from quorate.node.common.writes import messages as late_attempts
from quorate.node.consistent import messages as consensus
from quorate.node.consistent.transactions import messages as transactions
from quorate.node.queries.indexes import messages as indexes
from quorate.node.queries.listing import messages as listing
from quorate.node.upkeep import messages as stored_replies
from quorate.node.upkeep.repair import messages as transfers
from quorate.node.upkeep.restore import messages as restore
from quorate.replica.consensus import messages as groups
from quorate.replica.pages import messages as pages
from quorate.replica.retries import messages as retries
from quorate.replica.tombstones import messages as tombstones
from quorate.values import flat_writes
from quorate.values.crdt import messages as crdt

CODEC: Final = Codec(
    gossip,
    quorum,
    repair,
    restore,
    stored_replies,
    transfers,
    flat_writes,
    batches,
    buckets,
    consensus,
    crdt,
    expiry,
    groups,
    health,
    history,
    indexes,
    leases,
    links,
    listing,
    membership,
    multi_puts,
    notifications,
    pages,
    peers,
    node_peers,
    size_limits,
    regions,
    late_attempts,
    reports,
    retries,
    tombstones,
    transactions,
    gossip_protocol,
    ring_paxos,
)
