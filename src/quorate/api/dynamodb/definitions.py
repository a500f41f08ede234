"""Builds a table's description from the parameters of CreateTable, and applies the changes of UpdateTable."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.api.dynamodb.call import Document
from quorate.api.dynamodb.shapes import validation_error, violation_text
from quorate.data.tables import limits
from quorate.data.tables.errors import TableError, invalid, invalid_parameter, not_found, unsupported
from quorate.data.tables.table import CREATING_UNTIL_SETTING, Attribute, Index, KeySchema, Stream, Table

ON_DEMAND: Final = "PAY_PER_REQUEST"
ON_DEMAND_SINCE: Final = "OnDemandSinceMs"
"""The key in `Table.settings` for the time at which the table last became on-demand."""
THROUGHPUT: Final = "ProvisionedThroughput"
_ON_DEMAND_UNITS: Final = {"ReadCapacityUnits": 12_000, "WriteCapacityUnits": 4_000}
"""The warm throughput of a new on-demand table."""
_REGIONS_ADVICE: Final = "Give the cluster several regions instead. Every table is then stored in all of them"
UNSUPPORTED_PARAMETERS: Final = {
    "ResourcePolicy": "Give users rights to the table's bucket with `quorate user set` instead",
    **dict.fromkeys(("ReplicaUpdates", "MultiRegionConsistency", "GlobalTableWitnessUpdates"), _REGIONS_ADVICE),
    **dict.fromkeys(("GlobalTableSourceArn", "GlobalTableSettingsReplicationMode"), _REGIONS_ADVICE),
    **dict.fromkeys(("VectorIndexes", "VectorIndexUpdates"), ""),
}
"""The parameters for features that Quorate lacks, each with the advice that its refusal gives."""
ADVICE_BY_OPERATION: Final = {
    "Backup": "Use `quorate backup` and `quorate restore` instead",
    "PointInTime": "Use `quorate backup` with `quorate restore`, or `quorate export`, instead",
    "Export": "Use `quorate export` instead",
    "Import": "Use `quorate import` instead, which reads DynamoDB's exports",
    "GlobalTable": _REGIONS_ADVICE,
    "Replica": _REGIONS_ADVICE,
    "Kinesis": "Enable the table's stream instead",
    "ResourcePolicy": UNSUPPORTED_PARAMETERS["ResourcePolicy"],
}
"""Maps a substring of an unsupported operation's name to the advice in its error message."""
_SETTING_PARAMETERS: Final = ("BillingMode", THROUGHPUT, "OnDemandThroughput", "WarmThroughput", "TableClass")
_CAPACITY_UNITS_MAX: Final = 10**12
_UNITS_PER_SHARD: Final = 1_000
_KEY_PARTS_MAX: Final = 4
_VALID_TAG_PATTERN: Final = re.compile(r"[\w\s.:/=+@-]*")
_SAME_KEY_NAME_MESSAGE: Final = "Both the Hash Key and the Range Key element in the KeySchema have the same name"


def new_table(request: Document, table_id: str, now_ms: int) -> Table:
    """The table that a CreateTable request describes. Raises `TableError`."""
    _check_supported(request)
    settings = _merge_settings({"BillingMode": "PROVISIONED"}, request)
    if settings["BillingMode"] != ON_DEMAND and THROUGHPUT not in request:
        both = "ReadCapacityUnits and WriteCapacityUnits must both be specified"
        raise invalid_parameter(f"{both} when BillingMode is PROVISIONED")
    _check_warm_throughput("table", request, settings)
    kinds = _parse_attribute_types(request["AttributeDefinitions"])
    if len(request["KeySchema"]) > len(kinds):
        raise invalid("Invalid KeySchema: Some index key attribute have no definition")
    schema, protected = _parse_key_schema(request["KeySchema"], kinds), request.get("DeletionProtectionEnabled", False)
    table = Table(request["TableName"], table_id, now_ms, schema, protected=protected, settings=settings)
    for parameter in ("LocalSecondaryIndexes", "GlobalSecondaryIndexes"):
        if request.get(parameter) == []:
            raise invalid_parameter(f"List of {parameter} is empty")
        for given in request.get(parameter, ()):
            table = _with_index(table, given, kinds, local=parameter.startswith("Local"))
    used = attribute_types(table)
    if len(used) != len(kinds) and table.indexes:
        names = f"AttributeDefinitions: [{', '.join(kinds)}], keys used: [{', '.join(used)}]"
        raise invalid_parameter(f"Some AttributeDefinitions are not used. {names}")
    if len(used) != len(kinds):
        raise invalid_parameter(
            "Number of attributes in KeySchema does not exactly match "
            "number of attributes defined in AttributeDefinitions"
        )
    stream = request.get("StreamSpecification", {})
    if stream.get("StreamEnabled"):
        table = _with_stream(table, stream, now_ms)
    elif "StreamViewType" in stream:
        raise invalid_parameter("Table is being created with a stream disabled, UpdateViewType should not be specified")
    return with_tags(table, request.get("Tags", ()))


def changed_table(table: Table, request: Document, now_ms: int) -> Table:
    """The table after an UpdateTable request. Raises `TableError`."""
    _check_supported(request)
    settings, updates = _merge_settings(table.settings, request), request.get("GlobalSecondaryIndexUpdates", [])
    if settings["BillingMode"] != ON_DEMAND and THROUGHPUT not in settings:
        raise invalid_parameter(f"{THROUGHPUT} must be specified when BillingMode is PROVISIONED")
    sets_only_throughput = request.keys() - {"BillingMode", "AttributeDefinitions"} == {"TableName", THROUGHPUT}
    if sets_only_throughput and settings == table.settings:
        raise invalid(_unchanged_throughput_message("table", request[THROUGHPUT]))
    _check_warm_throughput("table", request, settings, table.settings)
    if settings["BillingMode"] != table.settings["BillingMode"]:
        before_ms = settings.get(ON_DEMAND_SINCE, table.created_ms)
        settings[ON_DEMAND_SINCE] = now_ms if settings["BillingMode"] == ON_DEMAND else before_ms
    table = replace(table, settings=settings, protected=request.get("DeletionProtectionEnabled", table.protected))
    _check_index_updates(updates)
    for update in updates:
        table = _with_index_update(
            table, update, _parse_attribute_types(request.get("AttributeDefinitions", ())), now_ms
        )
    if settings["BillingMode"] == ON_DEMAND:
        indexes = [replace(one, settings=_without_setting(one.settings, THROUGHPUT)) for one in table.indexes]
        table = replace(table, indexes=tuple(indexes))
    for index in table.indexes:
        _check_index_throughput(table, index)
    if "StreamSpecification" in request:
        table = _with_stream(table, request["StreamSpecification"], now_ms)
        table = replace(table, settles_ms=now_ms + limits.SETTLING_MS)
    return table


def attribute_types(table: Table) -> dict[str, str]:
    """The type of each attribute that is a key of the table or of one of its indexes."""
    schemas = [table.schema, *[index.schema for index in table.indexes]]
    return {name: kind for schema in schemas for name, kind in schema.attributes}


def with_tags(table: Table, tags: Sequence[Document]) -> Table:
    added = {tag["Key"]: tag["Value"] for tag in tags}
    if len(added) < len(tags):
        raise invalid_parameter("Duplicate Tag Keys provided as input")
    for key, value in added.items():
        if key.lower().startswith("aws:"):
            raise invalid_parameter(f"Tag Key cannot be prefixed with aws:, Key: {key}")
        if not _VALID_TAG_PATTERN.fullmatch(key + value):
            raise invalid_parameter(f"The Tag Key or Value provided is invalid, Key: {key}")
    if len(table.tags | added) > limits.TAGS_MAX:
        raise invalid_parameter(
            f"Number of Tags exceed the current limit of {limits.TAGS_MAX} for the provided ResourceArn"
        )
    return replace(table, tags=table.tags | added)


def _check_supported(request: Document) -> None:
    for parameter, advice in UNSUPPORTED_PARAMETERS.items():
        if parameter in request:
            raise unsupported(parameter, advice)


def _without_setting(settings: Document, name: str) -> Document:
    return {key: value for key, value in settings.items() if key != name}


def _merge_settings(before: Document, request: Document) -> Document:
    settings = dict(before)
    for name in _SETTING_PARAMETERS:
        if name in request:
            given = request[name]
            settings[name] = before.get(name, {}) | given if isinstance(given, dict) else given
    for name, units in request.get(THROUGHPUT, {}).items():
        if units > _CAPACITY_UNITS_MAX:
            raise invalid(f"Given value {units} for {name} is out of bounds")
    for name, units in request.get("OnDemandThroughput", {}).items():
        if units < 1 and units != -1:
            raise invalid_parameter(f"Requested {name} for OnDemandThroughput is outside of valid range")
    if settings.get("BillingMode") == "PROVISIONED":
        if "OnDemandThroughput" in request:
            raise invalid_parameter("OnDemandThroughput cannot be specified when BillingMode is PROVISIONED")
        return _without_setting(settings, "OnDemandThroughput")
    if settings.get("BillingMode") == ON_DEMAND:
        if THROUGHPUT in request:
            neither = "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified"
            raise invalid_parameter(f"{neither} when BillingMode is {ON_DEMAND}")
        return _without_setting(settings, THROUGHPUT)
    return settings


def warm_throughput(settings: Document) -> dict[str, int]:
    """The warm throughput to report for a table or global index with these settings."""
    units = settings.get(THROUGHPUT, _ON_DEMAND_UNITS)
    initial = {f"{kind}UnitsPerSecond": units[f"{kind}CapacityUnits"] for kind in ("Read", "Write")}
    return {**initial, **settings.get("WarmThroughput", {})}


def _check_warm_throughput(what: str, request: Document, settings: Document, before: Document | None = None) -> None:
    """Refuse a warm throughput that is too low. `settings` are those after the request, and `before` is None for a new
    table or index."""
    lowest = warm_throughput(_without_setting(settings, "WarmThroughput") if before is None else before)
    for name, units in request.get("WarmThroughput", {}).items():
        if units >= lowest[name]:
            continue
        if before is not None:
            bound = "current WarmThroughput, decreasing WarmThroughput is not supported"
        elif THROUGHPUT in settings:
            bound = f"{name.removesuffix('UnitsPerSecond')}CapacityUnits of {THROUGHPUT}"
        else:
            bound = "initial throughput for OnDemand"
        raise invalid_parameter(f"Requested {name} for WarmThroughput for {what} is lower than {bound}")


def _unchanged_throughput_message(what: str, throughput: Document) -> str:
    amounts = [
        f"Current {name} provisioned for the {what}: {units}. Requested {name}: {units}."
        for name, units in sorted(throughput.items())
    ]
    return (
        f"The provisioned throughput for the {what} will not change. The requested value equals the current value. "
        f"{' '.join(amounts)} Refer to the Amazon DynamoDB Developer Guide "
        "for current limits and how to request higher limits."
    )


def _parse_attribute_types(given: Sequence[Document]) -> dict[str, str]:
    kinds = {one["AttributeName"]: one["AttributeType"] for one in given}
    if len(kinds) < len(given):
        name, _ = Counter([one["AttributeName"] for one in given]).most_common(1)[0]
        raise invalid_parameter(f"Duplicate AttributeName in AttributeDefinitions: {name}")
    return kinds


def _parse_key_schema(elements: Sequence[Document], kinds: Mapping[str, str], parts_max: int = 1) -> KeySchema:
    names, types = [one["AttributeName"] for one in elements], [one["KeyType"] for one in elements]
    if any(name not in kinds for name in names):
        both = f"Keys: [{', '.join(names)}], AttributeDefinitions: [{', '.join(kinds)}]"
        raise invalid_parameter(f"Some index key attributes are not defined in AttributeDefinitions. {both}")
    if len(set(names)) < len(names):
        raise invalid(_SAME_KEY_NAME_MESSAGE)
    if types[0] != "HASH":
        raise invalid("Invalid KeySchema: The first KeySchemaElement is not a HASH key type")
    hashes = types.count("HASH")
    if types != sorted(types) or (hashes > 1 and parts_max == 1):
        raise invalid("Invalid KeySchema: The second KeySchemaElement is not a RANGE key type")
    if max(hashes, len(types) - hashes) > parts_max:
        raise validation_error(
            violation_text(names, "keySchema", f"have at most {parts_max} HASH and {parts_max} RANGE elements")
        )
    attributes = tuple([Attribute(name, kinds[name]) for name in names])
    return KeySchema(attributes[:hashes], attributes[hashes:])


def _with_index(table: Table, given: Document, kinds: Mapping[str, str], local: bool) -> Table:
    if local and not table.schema.sort:
        raise invalid_parameter(
            "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex"
        )
    name, schema = given["IndexName"], _parse_key_schema(given["KeySchema"], kinds, 1 if local else _KEY_PARTS_MAX)
    if local and not schema.sort:
        raise invalid_parameter(f"Index KeySchema does not have a range key for index: {name}")
    if local and schema.partition != table.schema.partition:
        keys = f"index hash key: {schema.partition[0].name}, table hash key: {table.schema.partition[0].name}"
        raise invalid_parameter(
            f"Index KeySchema does not have the same leading hash key as table KeySchema for index: {name}. {keys}"
        )
    projection, included = given["Projection"].get("ProjectionType"), given["Projection"].get("NonKeyAttributes", ())
    if projection is None:
        raise invalid_parameter("Unknown ProjectionType: null")
    if bool(included) != (projection == "INCLUDE"):
        raise invalid_parameter(
            f"ProjectionType is {projection}, but NonKeyAttributes is {'' if included else 'not '}specified"
        )
    index = Index(name, schema, local, projection, tuple(included), _merge_settings({}, given))
    _check_index_throughput(table, index)
    _check_warm_throughput(f"index {name}", given, index.settings)
    if table.index(name):
        raise invalid_parameter(f"Duplicate index name: {name}")
    indexes = (*table.indexes, index)
    if sum([one.local for one in indexes]) > limits.LOCAL_INDEXES_MAX:
        raise invalid_parameter(
            f"Number of LocalSecondaryIndexes exceeds per-table limit of {limits.LOCAL_INDEXES_MAX}"
        )
    if sum([not one.local for one in indexes]) > limits.GLOBAL_INDEXES_MAX:
        raise invalid_parameter(
            f"GlobalSecondaryIndex count exceeds the per-table limit of {limits.GLOBAL_INDEXES_MAX}"
        )
    if sum([len(one.included) for one in indexes]) > limits.PROJECTED_ATTRIBUTES_MAX:
        raise invalid_parameter(
            f"Number of projected attributes in all indexes exceeds limit of {limits.PROJECTED_ATTRIBUTES_MAX}"
        )
    return replace(table, indexes=indexes)


def _check_index_throughput(table: Table, index: Index) -> None:
    on_demand = table.settings["BillingMode"] == ON_DEMAND
    if on_demand and THROUGHPUT in index.settings:
        raise invalid_parameter(
            f"{THROUGHPUT} should not be specified for index: {index.name} when BillingMode is {ON_DEMAND}"
        )
    if not (on_demand or index.local or THROUGHPUT in index.settings):
        raise invalid_parameter(f"{THROUGHPUT} must be specified for index: {index.name}")


def _check_index_updates(updates: Sequence[Document]) -> None:
    if not all(updates):
        members = ", ".join([f"GlobalSecondaryIndexUpdate.{verb}" for verb in ("Update", "Create", "Delete")])
        raise invalid_parameter(f"One of {members} must not be null")
    if any(len(update) > 1 for update in updates):
        raise invalid_parameter("Only one global secondary index action is allowed per GlobalSecondaryIndexUpdate")
    names = [action["IndexName"] for update in updates for action in update.values()]
    if len(set(names)) < len(names):
        name = max(names, key=names.count)
        raise invalid_parameter(
            f"Only one global secondary index update per index is allowed simultaneously. Index: {name}"
        )
    if sum([verb != "Update" for update in updates for verb in update]) > 1:
        limit = "Only 1 online index can be created or deleted simultaneously per table"
        raise TableError("LimitExceededException", f"Subscriber limit exceeded: {limit}")


def _with_index_update(table: Table, update: Document, kinds: Mapping[str, str], now_ms: int) -> Table:
    ((verb, given),) = update.items()
    name = given["IndexName"]
    index = table.index(name)
    if verb == "Create":
        if index is not None:
            raise invalid("Attempting to create an index which already exists")
        known = attribute_types(table)
        for key in [element["AttributeName"] for element in given["KeySchema"]]:
            if key in known and kinds.get(key, known[key]) != known[key]:
                raise invalid_parameter(f"Attributes cannot be redefined. The type of {key} is {known[key]}")
        *others, added = _with_index(table, given, kinds, local=False).indexes
        added = replace(added, settings={**added.settings, CREATING_UNTIL_SETTING: now_ms + limits.SETTLING_MS})
        return replace(table, indexes=(*others, added))
    if index is None or index.local:
        raise not_found(f"Index {name} for table {table.name}")
    changed = replace(index, settings=_merge_settings(index.settings, given))
    _check_index_throughput(table, changed)
    _check_warm_throughput(f"index {name}", given, changed.settings, index.settings)
    if verb == "Update" and changed == index and THROUGHPUT in given:
        raise invalid(_unchanged_throughput_message(f"index {name}", given[THROUGHPUT]))
    indexes = [changed if one is index else one for one in table.indexes if verb == "Update" or one is not index]
    return replace(table, indexes=tuple(indexes))


def _with_stream(table: Table, given: Document, now_ms: int) -> Table:
    enabled, view = given["StreamEnabled"], given.get("StreamViewType")
    if enabled and view is None:
        raise invalid_parameter("StreamViewType must be specified when StreamEnabled is true")
    if not enabled and view is not None:
        raise invalid_parameter("StreamViewType cannot be specified when StreamEnabled is false")
    if enabled == (table.stream is not None):
        state = "already has an enabled stream" if enabled else "does not have an enabled stream"
        raise invalid(f"Table {state}: TableName: {table.name}")
    if view is None:
        return replace(table, streams=(*table.streams[:-1], replace(table.streams[-1], disabled_ms=now_ms)))
    kept = [stream for stream in table.streams if stream.is_kept(now_ms)]
    if len(kept) >= limits.STREAMS_MAX:
        raise TableError(
            "LimitExceededException",
            f"A table can have at most {limits.STREAMS_MAX} streams in 24 hours. Try again later",
        )
    units = table.settings.get(THROUGHPUT, {}).get("WriteCapacityUnits", 1)
    created_ms = max([now_ms, *[stream.created_ms + 1 for stream in table.streams]])
    shards = min(-(-units // _UNITS_PER_SHARD), limits.SHARDS_MAX)
    return replace(table, streams=(*kept, Stream(created_ms, view, shards)))
