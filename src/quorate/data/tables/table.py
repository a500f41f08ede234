"""A table's description, and the layout of its bucket. Both are stored formats.

    table                                   the description, as JSON
    i<schema>{<tag>}<length><pk>/<sk>       an item, as DynamoDB's JSON
    r<schema>{<tag>}<length><pk>/<sk>       the update records of an item's updates (`update_records`)
    s<stream>.<shard>[.<page>]              the records of a stream (`streams`)

The tag is a hash of the partition key, so items with the same partition key share a partition, and are in the order of
their sort keys. `<schema>` is a hash of the key schema, so a late write to a deleted table cannot put a malformed item
into a new table of that name.

The bucket holds the whole table, so a backup or export of the bucket restores it.
"""

from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple

import msgspec
from xxhash import xxh3_64_hexdigest, xxh3_128_hexdigest

from quorate.base.limits import BUCKET_NAME_BYTES_MAX
from quorate.data.tables import limits
from quorate.data.tables.errors import INVALID_PARAMETER, IndexMismatch, KeyMismatch, invalid, invalid_parameter
from quorate.data.tables.primary_keys import SHORT_KEY_CHARACTERS, collection_prefix, has_short_key, stored_key
from quorate.data.tables.values import ITEM_TOO_LARGE, Item, Value, item_size, kind_of, value_size
from quorate.metadata.table_names import BUCKET_PREFIX, ITEM_PREFIX
from quorate.metadata.table_names import DESCRIPTION_KEY as DESCRIPTION_KEY  # noqa: PLC0414 - part of a table's layout
from quorate.values.intent_types import KeyName

CREATING_UNTIL_SETTING: Final = "CreatingUntilMs"
"""The name of the setting that marks a newly added index. Its value is the Unix time by which all nodes know the index.

`upkeep` removes it when all replicas have built the index.
"""
ENCRYPTION_SETTING: Final = "SSEDescription"
RECOVERY_SETTING: Final = "PointInTimeRecovery"
"""A table has these two settings while it reports the options as enabled (`api.dynamodb.echoed_options`)."""
JSON_TYPE: Final = "application/json"
KEY_MISMATCH_ERROR: Final = "The provided key element does not match the schema"
_NOT_VALID_PREFIX: Final = "One or more parameter values are not valid. "
_NAME_HASH_LENGTH: Final = 20


@lru_cache(maxsize=256)
def bucket_of(name: str) -> bytes:
    """The name of a table's bucket. If it would be too long, it is truncated, and ends with `~` and a hash."""
    bucket = BUCKET_PREFIX + name.encode()
    if len(bucket) <= BUCKET_NAME_BYTES_MAX:
        return bucket
    digest = xxh3_128_hexdigest(bucket)[:_NAME_HASH_LENGTH].encode()
    return bucket[: BUCKET_NAME_BYTES_MAX - _NAME_HASH_LENGTH - 1] + b"~" + digest


class Attribute(NamedTuple):
    name: str
    kind: str


class KeySchema(msgspec.Struct, frozen=True):
    """The partition key and sort key of a table or index. Only in a global index can they have several attributes."""

    partition: tuple[Attribute, ...]
    sort: tuple[Attribute, ...] = ()

    @property
    def attributes(self) -> tuple[Attribute, ...]:
        return self.partition + self.sort


class Index(msgspec.Struct, frozen=True, omit_defaults=True):
    name: str
    schema: KeySchema
    local: bool
    """True for a local secondary index, and False for a global one."""
    projection: str
    """`ALL`, `KEYS_ONLY` or `INCLUDE`."""
    included: tuple[str, ...] = ()
    """The further attributes that an `INCLUDE` projection holds."""
    settings: dict[str, Any] = {}
    """Parameters that have no effect, and are stored only so that clients can read them back."""


class Stream(msgspec.Struct, frozen=True, omit_defaults=True):
    created_ms: int
    """The creation time, which also identifies the stream within its table."""
    view: str
    """DynamoDB's `StreamViewType`, which decides whether records hold the old item, the new one, both or neither."""
    shards: int
    """The number of shards."""
    disabled_ms: int = 0

    def is_kept(self, now_ms: int) -> bool:
        """True if the stream is enabled, or was disabled so recently that it is still readable."""
        return not self.disabled_ms or now_ms - self.disabled_ms < limits.STREAM_RETENTION_MS


class Table(msgspec.Struct, frozen=True, omit_defaults=True, dict=True):
    name: str
    id: str
    created_ms: int
    schema: KeySchema
    indexes: tuple[Index, ...] = ()
    streams: tuple[Stream, ...] = ()
    """The table's streams, from oldest to newest. Only the newest can be enabled."""
    ttl_attribute: str = ""
    protected: bool = False
    """True if the table has deletion protection."""
    deleting: bool = False
    settles_ms: int = 0
    """The Unix time by which all nodes will have learned that the stream was enabled or disabled."""
    tags: dict[str, str] = {}
    settings: dict[str, Any] = {}
    """Parameters that have no effect, such as `ProvisionedThroughput`. They are stored because tools read them back."""
    counts: dict[str, tuple[int, int]] = {}
    """The (item count, bytes) of each index by name, as of `counted_ms`. The table's own totals are under ""."""
    counted_ms: int = 0
    requests: tuple[str, ...] = ()
    """The ids of the latest requests that created or updated the table, to recognise their retries."""
    deleted_by: str = ""
    deleted_after: int = 0
    """The bucket's `EpochEntry.rolled_back` when `deleting` was set. A later rollback revives the table."""

    @cached_property
    def bucket(self) -> bytes:
        return bucket_of(self.name)

    @cached_property
    def key_schema(self) -> tuple[Attribute, ...]:
        return self.schema.attributes

    @cached_property
    def item_prefix(self) -> bytes:
        return ITEM_PREFIX + xxh3_64_hexdigest(msgspec.json.encode(self.schema.attributes))[:4].encode()

    @cached_property
    def stream(self) -> Stream | None:
        """The table's enabled stream, or None."""
        return self.streams[-1] if self.streams and not self.streams[-1].disabled_ms else None

    def echoes_recovery(self, has_history: bool) -> bool:
        """True if the table reports point-in-time recovery without having it. Real recovery ends with the history."""
        stored = self.settings.get(RECOVERY_SETTING)
        return stored is not None and not has_history and not stored.get("IsReal")

    def index(self, name: str) -> Index | None:
        return next((index for index in self.indexes if index.name == name), None)

    def collection_prefix(self, partition_key: bytes) -> bytes:
        """The common prefix of the stored keys of all items with this partition key."""
        return collection_prefix(self.item_prefix, partition_key)

    def partition_key_in(self, stored: bytes) -> bytes:
        """The partition key in the stored key of an item."""
        begin = len(self.collection_prefix(b""))
        return stored[begin : begin + int.from_bytes(stored[begin - 2 : begin], "big")]

    def key_of(self, item: Item) -> KeyName:
        """The bucket and key under which an item is stored. `item` needs only valid key attributes."""
        return self.bucket, stored_key(self.item_prefix, self.key_schema, item)

    def key_attributes(self, item: Item, index: Index | None = None) -> Item:
        attributes = self.schema.attributes + (index.schema.attributes if index else ())
        return {name: item[name] for name, _ in attributes}

    def entry(self, item: Item | None, index: Index) -> Item | None:
        """The attributes of an item that an index projects, or None if the item is not in the index."""
        if item is None or not all(_has_valid_index_key(item, one, index.schema) for one in index.schema.attributes):
            return None
        if index.projection == "ALL":
            return item
        return self.key_attributes(item, index) | {name: item[name] for name in index.included if name in item}

    def overflows_local_index(self, item: Item) -> bool:
        """True if an item and its entry in one of the local indexes together exceed the size limit of an item."""
        local = [index for index in self.indexes if index.local]
        if not local or 2 * len(msgspec.json.encode(item)) <= limits.ITEM_BYTES_MAX:
            return False
        size, entries = item_size(item), [self.entry(item, index) for index in local]
        return size + max([size if entry is item else item_size(entry) for entry in entries]) > limits.ITEM_BYTES_MAX

    # The following checks raise `TableError`.

    def check_key(self, key: Item) -> None:
        if has_short_key(key, self.key_schema) and len(key) == len(self.key_schema):
            return
        for name, kind in self.key_schema:
            if kind not in key.get(name, ()) or len(key) != len(self.key_schema):
                raise KeyMismatch(KEY_MISMATCH_ERROR)
        self._check_key_values(key)

    def check_item(self, item: Item) -> None:
        if has_short_key(item, self.key_schema) and not self.indexes:
            return
        for name, kind in self.key_schema:
            if name not in item:
                raise KeyMismatch(f"{INVALID_PARAMETER}Missing the key {name} in the item")
            if kind not in item[name]:
                types = f"expected: {kind} actual: {kind_of(item[name])}"
                raise KeyMismatch(f"{INVALID_PARAMETER}Type mismatch for key {name} {types}")
        self._check_key_values(item)
        self.check_index_keys(item)
        if self.indexes and self.overflows_local_index(item):
            raise invalid(ITEM_TOO_LARGE)

    def check_index_keys(self, item: Item, by_update: bool = False) -> None:
        for index in self.indexes:
            for attribute in index.schema.attributes:
                if attribute.name in item:
                    _check_index_key(index, attribute, item[attribute.name], by_update)

    def _check_key_values(self, item: Item) -> None:
        for attribute in self.key_schema:
            value = item[attribute.name]
            if not 0 < len(value[attribute.kind]) <= SHORT_KEY_CHARACTERS:
                check_key_value(attribute, value, attribute in self.schema.partition)


def _has_valid_index_key(item: Item, attribute: Attribute, schema: KeySchema) -> bool:
    """True if the item has a valid value for this key of an index. An item written before the index was created may
    have an invalid value."""
    text = item.get(attribute.name, {}).get(attribute.kind, "")
    if len(text) <= SHORT_KEY_CHARACTERS:
        return bool(text)
    most = limits.PARTITION_KEY_BYTES_MAX if attribute in schema.partition else limits.SORT_KEY_BYTES_MAX
    return value_size(item[attribute.name]) <= most


def is_too_large(item: Item) -> bool:
    # Measure the JSON first. That is much faster, and the JSON is never smaller than the item's size.
    return len(msgspec.json.encode(item)) > limits.ITEM_BYTES_MAX and item_size(item) > limits.ITEM_BYTES_MAX


def check_size(item: Item) -> None:
    if is_too_large(item):
        raise invalid(ITEM_TOO_LARGE)


def check_key_value(attribute: Attribute, value: Value, is_partition_key: bool) -> None:
    size = value_size(value)
    if not size:
        raise invalid(f"{_NOT_VALID_PREFIX}{_empty_key_message(attribute)} Key: {attribute.name}")
    if is_partition_key and size > limits.PARTITION_KEY_BYTES_MAX:
        raise invalid_parameter("Size of hashkey has exceeded the maximum size limit of2048 bytes")
    if not is_partition_key and size > limits.SORT_KEY_BYTES_MAX:
        raise invalid_parameter("Aggregated size of all range keys has exceeded the size limit of 1024 bytes")


def _check_index_key(index: Index, attribute: Attribute, value: Value, by_update: bool) -> None:
    name, kind = attribute
    if kind not in value:
        types = f"Expected: {kind} Actual: {kind_of(value)}"
        raise IndexMismatch(f"{INVALID_PARAMETER}Type mismatch for Index Key {name} {types} IndexName: {index.name}")
    size = value_size(value)
    if not size and by_update:
        attempt = "The update expression attempted to update a secondary index key to a value that is not supported."
        raise invalid(f"{_NOT_VALID_PREFIX}{attempt} {_empty_key_message(attribute)}")
    if not size:
        refusal = "A value specified for a secondary index key is not supported."
        raise invalid(
            f"{_NOT_VALID_PREFIX}{refusal} {_empty_key_message(attribute)} IndexName: {index.name}, IndexKey: {name}"
        )
    most = limits.PARTITION_KEY_BYTES_MAX if attribute in index.schema.partition else limits.SORT_KEY_BYTES_MAX
    if size > most:
        sizes = f"Actual Size: {size} bytes Max Size: {most} bytes"
        raise invalid_parameter(f"Size limit exceeded for Index Key {name} {sizes} IndexName: {index.name}")


def _empty_key_message(attribute: Attribute) -> str:
    kind = "string" if attribute.kind == "S" else "binary"
    return f"The AttributeValue for a key attribute cannot contain an empty {kind} value."
