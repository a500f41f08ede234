"""Partitioning and placement: which members store a key (the paper's §4.2, §4.3 and §6.2).

Read `ring` first, then `preference`, which derives each partition's replicas from it, and `view`, which turns those
into the tables that requests use. `claim` and `layout` choose the owners. `buckets` defines N, R and W.

A ring is immutable, and placement is a deterministic function of the ring and N. So nodes with the same ring version
agree on the replicas of every key. The number of partitions never changes. `metadata` changes the ring.

Tests: `tests/guarantees/test_hosts.py`.

To add a bucket property (`grace` is an example to search for):
1. In `dynamo/ring/buckets.py`, add it as the last field of `BucketSettings` (default `None`) and `BucketProperties`
   (default `UNSET`), and to `BucketSettings.over`. These defaults keep it out of the ring and of replies until someone
   sets it. Check its range in `validate`. `_parse_property` needs a case unless it is an integer.
2. Older nodes reject a ring with an unknown field. So refuse the property below the next release's feature level, in
   `with_changes` in `metadata/plans/succession.py`.
3. If nodes need it, give it an attribute in `dynamo/ring/view.py`, which is compiled. If a change must restart
   background work on the bucket, compare it in `metadata/ring_changes.py`.
4. `KV.BUCKET` and the Python clients now accept it. Add it to `api/http/handlers/buckets.py` and the help in
   `cli/data/bucket.py`, which also converts durations. `cli/recovery/restored_properties.py` and
   `dashboard/static/buckets.js` need it too, and must allow for replies that lack it.
5. List it in `tests/unit/cli/recovery/test_restored_settings.py` and `docs/start/choose-a-bucket.md`, and run `make
   docs`.
"""
