"""The codec for all messages between nodes. To add a message, define it in one of the modules listed below."""

from __future__ import annotations

from typing import Final

from quorate.dynamo.gossip import gossip as gossip_protocol
from quorate.dynamo.gossip import messages as gossip
from quorate.dynamo.quorum import batch_messages as batches
from quorate.dynamo.quorum import messages as quorum
from quorate.dynamo.repair import messages as repair
from quorate.net.codec import Codec
from quorate.node import requests
from quorate.node.buckets import messages as buckets
from quorate.node.consensus import messages as consensus
from quorate.node.crdt import messages as crdt
from quorate.node.expiry import messages as expiry
from quorate.node.groups import messages as groups
from quorate.node.indexes import messages as indexes
from quorate.node.leases import messages as leases
from quorate.node.listing import messages as listing
from quorate.node.membership import messages as membership
from quorate.node.membership.paxos import protocol as ring_paxos
from quorate.node.notifications import messages as notifications
from quorate.node.pages import messages as pages
from quorate.node.peers import messages as peers
from quorate.node.regions import messages as regions
from quorate.node.reports import messages as reports
from quorate.node.restore import messages as restore
from quorate.node.retries import messages as retries
from quorate.node.tombstones import messages as tombstones
from quorate.node.transactions import messages as transactions

CODEC: Final = Codec(
    gossip,
    quorum,
    repair,
    restore,
    requests,
    batches,
    buckets,
    consensus,
    crdt,
    expiry,
    groups,
    indexes,
    leases,
    listing,
    membership,
    notifications,
    pages,
    peers,
    regions,
    reports,
    retries,
    tombstones,
    transactions,
    gossip_protocol,
    ring_paxos,
)
