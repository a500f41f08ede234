"""The flags of a replicated write. They determine how a replica merges the write, and are also stored in hints."""

from typing import Final

FLAG_FSYNC: Final = 1
FLAG_LAST_WRITE_WINS: Final = 2
FLAG_REPLACES_ALL: Final = 8
"""The write should replace all other versions. A replica that holds a version unknown to the write sends `Conflict`."""
FLAG_CHANGES_ELEMENTS: Final = 16
"""The write changes a counter or collection. If the replica has changes that the write lacks, it returns its record."""
FLAG_KEEPS_ELEMENTS: Final = 32
"""With `FLAG_REPLACES_ALL`: do not replace the elements that the client has not read. This flag is set for a put with a
context in a last-write-wins bucket."""
FLAG_CONSENSUS: Final = 64
"""The bucket has `conflicts=none`, so the record with the greater Paxos ballot wins (`values.consensus`)."""
FLAG_MAJORITY: Final = 128
"""The write comes from another region. Acknowledge it only when a majority of this region's replicas has it."""
