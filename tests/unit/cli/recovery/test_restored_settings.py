"""A restore applies every setting of the cluster, or reports that it has not."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from quorate.cli.recovery.restored_settings import restore_settings
from quorate.dynamo.ring.buckets import PROPERTIES, BucketSettings, BucketTable
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.redis_settings import RedisSettings
from quorate.metadata.users import User
from quorate.values.indexes.declarations import Index
from tests.unit.server.backups.backup_nodes import make_metadata

RESTORED_FIELDS_BY_TYPE = {
    ClusterMetadata: "buckets users used_indexes used_redis",
    RedisSettings: "as_redis events maxmemory maxmemory_policy",
    BucketTable: "defaults buckets",
    BucketSettings: " ".join(PROPERTIES),
    User: "read write admin passwords flush monitor",
    Index: "name field type attributes is_feed",
}
EXEMPT_FIELDS_BY_TYPE = {
    ClusterMetadata: {
        "ring past secrets raised_level founding_level": "The new cluster has its own.",
        "former used_switching last_conversion abort_reason grace_marks": "They describe changes of the old cluster.",
        "used_bucket_epochs migration": "They decide how the backup's records are read.",
        "used_auto_replace": "It depends on the cluster's hosts and spares. The restore names it.",
        "from_first_release": "Nothing reads it.",
        "used_history": "Its destination belongs to the old cluster.",
    },
    BucketTable: {
        "copies": "It follows the number of hosts.",
        "converts refuses_siblings": "They describe a running change.",
        "pins": "The new cluster places its own buckets.",
    },
    Index: {"id": "The index is built again."},
}


@pytest.mark.parametrize("kind", RESTORED_FIELDS_BY_TYPE)
def test_every_metadata_field_is_either_restored_or_explicitly_exempt(kind):
    assert set(kind.__struct_fields__) == set(
        " ".join([RESTORED_FIELDS_BY_TYPE[kind], *EXEMPT_FIELDS_BY_TYPE.get(kind, {})]).split()
    )


@pytest.mark.parametrize(
    ("present", "applies", "is_set", "is_named"),
    [(b"", True, True, False), (b"", False, False, True), (b"gK", True, False, True), (b"xE", False, False, False)],
)
def test_a_restore_applies_or_reports_each_setting_that_differs(present, applies, is_set, is_named, capsys):
    link = Mock(command=Mock(return_value=[b"notify-keyspace-events", present]))
    restore_settings(replace(make_metadata(), used_redis=RedisSettings(events="xE")), link, applies)
    assert (link.command.call_args.args == ("CONFIG", "SET", "notify-keyspace-events", "xE")) == is_set
    assert ("xE" in capsys.readouterr().err) == is_named
