"""Amazon's Dynamo (DeCandia et al., SOSP 2007). Read the module `dynamo.node` first: it assembles these folders.

| section of the paper | folder or module |
|---|---|
| §4.1 system interface: get and put | `dynamo.node`, `coordinator`, `requests` |
| §4.2 partitioning, §4.3 replication | `ring` |
| §4.4 data versioning | `versions` |
| §4.5 execution of get and put, §4.6 sloppy quorums | `quorum` |
| §4.6 hinted handoff | `store.hints`, `handoff` |
| §4.7 replica synchronisation with Merkle trees, §4.9 bootstrap | `store.merkle`, `store.bootstrap`, `repair` |
| §4.8 membership and failure detection | `gossip`, which spreads ring changes; `metadata.paxos` decides them |
| §4.8.2 seed nodes | `server.cluster`, outside this package: the addresses in `--peers` and `--join` act as seeds |
| §5 local persistence | `store` |
| §6.5 admission control | `load` |

From the bottom up, each importing only earlier ones: `write_flags`, `ring`, `versions`, `requests`, `gossip`, `load`,
`health`, `bulk`, `store`, `time_limits`, `parts`, `quorum`, `handoff`, `repair`, `coordinator`, `node`.

This package imports only `base`, `storage` and `net`. The separate package `quorate.node` builds on it to add what the
paper lacks, such as collections and regions. Stored formats, messages and placements here carry a few fields for those
features.
"""
