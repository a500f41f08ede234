"""Amazon's Dynamo (DeCandia et al., SOSP 2007), and nothing else. Read `node` first: it assembles all of this.

| section of the paper | folder |
|---|---|
| §4.2 partitioning, §4.3 replication | `ring` |
| §4.4 data versioning | `versions` |
| §4.5 execution of get and put, §4.6 sloppy quorums | `quorum` |
| §4.6 hinted handoff | `hints` |
| §4.7 replica synchronisation with Merkle trees, §4.9 bootstrap | `repair` |
| §4.8 membership and failure detection | `gossip` |

This package imports only `base`, `storage` and `net`. The package `node` adds everything else by extending its classes.
"""
