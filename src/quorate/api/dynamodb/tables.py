"""The operations on whole tables: definitions, tags, TTL, and the Describe and List calls that tools expect."""

import dataclasses
import uuid
from functools import partial
from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_128_digest

from quorate.api.dynamodb import definitions
from quorate.api.dynamodb.call import FLAG, NAME, NO_BODY, POSITIVE_INTEGER, TABLE_NAME, TEXT, Call, Document, Operation
from quorate.api.dynamodb.descriptions import describe_index, describe_table_state
from quorate.api.dynamodb.echoed_options import describe_recovery, with_encryption, with_recovery
from quorate.api.dynamodb.shapes import TABLE_ARN, Shape, list_of, named, one_of, required, structure
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.data.session import raise_if_failure
from quorate.data.tables import idempotency, indexes, limits, local_catalog
from quorate.data.tables.errors import TableError, invalid, invalid_parameter, not_found
from quorate.data.tables.table import Table

_LISTED_TABLES_MAX: Final = 100
_REQUEST_IDS_KEPT: Final = 16
"""How many recent request ids a table's description keeps, so that retries can be recognised."""
_ENDPOINT_CACHE_MINUTES: Final = 1_440
_QUOTAS: Final = {"Account": 80_000, "Table": 40_000}
"""DynamoDB's default quotas in capacity units, which DescribeLimits reports."""


def _may_be_retry(call: Call) -> bool:
    return call.attempt is not None and call.attempt.may_be_retry


def _with_request_id(call: Call, table: Table) -> Table:
    if call.attempt is None:
        return table
    return replace(table, requests=(*table.requests, call.attempt.request_id)[-_REQUEST_IDS_KEPT:])


async def create_table(call: Call, request: Document) -> Document:
    # The id is derived from the node's clock and random source, so that a simulation is repeatable.
    now_ms = call.session.now_ms()
    origin = f"{request['TableName']} {call.catalog.node.self_number()} {now_ms} {call.session.database.random()}"
    table = definitions.new_table(request, str(uuid.UUID(bytes=xxh3_128_digest(origin.encode()), version=4)), now_ms)
    table = with_encryption(call, table, request)
    table = await call.catalog.create(call.session, _with_request_id(call, table), _may_be_retry(call))
    return {"TableDescription": describe_table_state(call, table, "CREATING")}


async def describe_table(call: Call, request: Document) -> Document:
    table = await local_catalog.describe(call.catalog, call.session, request["TableName"])
    description = describe_table_state(call, table)
    creating = [] if table.deleting else await indexes.indexes_being_created(call.session, call.catalog.node, table)
    for described in description.get("GlobalSecondaryIndexes", ()):
        if described["IndexName"] in creating:
            described |= {"IndexStatus": "CREATING", "Backfilling": True}
    return {"Table": description}


async def update_table(call: Call, request: Document) -> Document:
    if not any(value != [] for name, value in request.items() if name not in ("TableName", "AttributeDefinitions")):
        raise invalid(
            "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, GlobalSecondaryIndexUpdates, "
            "SSESpecification, ReplicaUpdates, MultiAccountReplicaReady, ReplicaTransitRoleArn, "
            "MultiRegionConsistency, DeletionProtectionEnabled, OnDemandThroughput, WarmThroughput or TableClass "
            "is required"
        )
    before: list[Table] = []

    def change(table: Table) -> Table:
        if table.deleting:
            raise TableError(
                "ResourceInUseException",
                f"Attempt to change a resource which is still in use: Table is being deleted: {table.name}",
            )
        before[:] = [table]
        if call.attempt is not None and call.attempt.may_be_retry and call.attempt.request_id in table.requests:
            return table
        table = with_encryption(call, table, request)
        return _with_request_id(call, definitions.changed_table(table, request, call.session.now_ms()))

    table = await call.catalog.change(call.session, request["TableName"], change)
    if request.get("StreamSpecification", {}).get("StreamEnabled"):
        # Wait until all nodes have seen the new stream, so that it records every write after this reply.
        await call.session.pause(limits.SETTLING_MS)
    only_protects = request.keys() == {"TableName", "DeletionProtectionEnabled"}
    description = describe_table_state(call, table, "" if only_protects else "UPDATING")
    creating = await indexes.indexes_being_created(call.session, call.catalog.node, table)
    for described in description.get("GlobalSecondaryIndexes", ()):
        if before[0].index(name := described["IndexName"]) is None or name in creating:
            described |= {"IndexStatus": "CREATING", "Backfilling": before[0].index(name) is not None}
    for index in before[0].indexes:
        if table.index(index.name) is None:
            description.setdefault("GlobalSecondaryIndexes", []).append(describe_index(call, table, index, "DELETING"))
    return {"TableDescription": description}


async def delete_table(call: Call, request: Document) -> Document:
    name = request["TableName"]
    if call.catalog.node.ring().further:
        # During a cut, the deciding region could hide the table, but not finish its deletion.
        raise_if_failure(await steps.Wait[Failure | None](call.catalog.node.confirm_ring))
    table_id = await idempotency.table_to_delete(call.session, call.catalog, name, call.attempt)
    try:
        return {"TableDescription": describe_table_state(call, await call.catalog.delete(call.session, name, table_id))}
    except TableError as error:
        if error.kind != "ResourceNotFoundException" or not _may_be_retry(call):
            raise
    # The table that an earlier attempt found is already deleted, so report success. Its description is gone too, so the
    # reply has only these fields.
    return {"TableDescription": {"TableName": name, "TableId": table_id, "TableStatus": "DELETING"}}


async def list_tables(call: Call, request: Document) -> Document:
    after, limit = request.get("ExclusiveStartTableName", ""), request.get("Limit", _LISTED_TABLES_MAX)
    names = await local_catalog.table_names(call.catalog, call.session, after, limit + 1)
    return {"TableNames": names[:limit], **({"LastEvaluatedTableName": names[limit - 1]} if len(names) > limit else {})}


async def _table_of_resource_arn(call: Call, request: Document) -> Table:
    arn = request["ResourceArn"]
    match = TABLE_ARN.fullmatch(arn)
    if not arn.startswith("arn:"):
        raise invalid_parameter(f"ARNs must start with 'arn:': {arn}")
    if match is None:
        raise invalid(f"Invalid TableArn: Invalid ResourceArn provided as input {arn}")
    table = await call.catalog.find(call.session, match[1])
    if table is None:
        raise not_found(f"ResourcArn: {arn} not found")  # The misspelling is DynamoDB's.
    return table


async def tag_resource(call: Call, request: Document) -> Document:
    name = (await _table_of_resource_arn(call, request)).name
    if not request["Tags"]:
        raise invalid("Atleast one Tag needs to be provided as Input.")
    await call.catalog.change(call.session, name, lambda table: definitions.with_tags(table, request["Tags"]))
    return NO_BODY


async def untag_resource(call: Call, request: Document) -> Document:
    name, removed = (await _table_of_resource_arn(call, request)).name, set(request["TagKeys"])
    if not removed:
        raise invalid("Atleast one Tag Key needs to be provided as Input.")

    def change(table: Table) -> Table:
        return replace(table, tags={key: value for key, value in table.tags.items() if key not in removed})

    await call.catalog.change(call.session, name, change)
    return NO_BODY


async def list_tags_of_resource(call: Call, request: Document) -> Document:
    return {
        "Tags": [
            {"Key": key, "Value": value} for key, value in (await _table_of_resource_arn(call, request)).tags.items()
        ]
    }


async def update_time_to_live(call: Call, request: Document) -> Document:
    specification = request["TimeToLiveSpecification"]
    enabled, attribute = specification["Enabled"], specification["AttributeName"]

    def change(table: Table) -> Table:
        if table.ttl_attribute not in ("", attribute):
            raise invalid(
                f"TimeToLive is active on a different AttributeName: current AttributeName is {table.ttl_attribute}"
            )
        if enabled == bool(table.ttl_attribute):
            raise invalid(f"TimeToLive is already {'enabled' if enabled else 'disabled'}")
        return replace(table, ttl_attribute=attribute if enabled else "")

    await call.catalog.change(call.session, request["TableName"], change)
    return {"TimeToLiveSpecification": specification}


async def describe_time_to_live(call: Call, request: Document) -> Document:
    attribute = (await call.catalog.describe(call.session, request["TableName"])).ttl_attribute
    enabled = {"TimeToLiveStatus": "ENABLED", "AttributeName": attribute}
    return {"TimeToLiveDescription": enabled if attribute else {"TimeToLiveStatus": "DISABLED"}}


async def handle_continuous_backups(call: Call, request: Document) -> Document:
    table = await call.catalog.find(call.session, request["TableName"])
    if table is None:
        raise TableError("TableNotFoundException", f"Table not found: {request['TableName']}")
    given = request.get("PointInTimeRecoverySpecification")
    if given and with_recovery(call, given, table) != table:
        table = await call.catalog.change(call.session, request["TableName"], partial(with_recovery, call, given))
    recovery = {"PointInTimeRecoveryDescription": describe_recovery(call, table)}
    return {"ContinuousBackupsDescription": {"ContinuousBackupsStatus": "ENABLED", **recovery}}


async def describe_kinesis_streaming_destination(call: Call, request: Document) -> Document:
    table = await call.catalog.describe(call.session, request["TableName"])
    return {"TableName": table.name, "KinesisDataStreamDestinations": []}


async def describe_contributor_insights(call: Call, request: Document) -> Document:
    table = await call.catalog.describe(call.session, request["TableName"])
    if "IndexName" in request and table.index(request["IndexName"]) is None:
        raise not_found(f"Index: {request['IndexName']} not found for table: {table.name}")
    return {**request, "ContributorInsightsStatus": "DISABLED"}


async def list_contributor_insights(call: Call, request: Document) -> Document:
    if "TableName" in request:
        await call.catalog.describe(call.session, request["TableName"])
    return {"ContributorInsightsSummaries": []}


async def get_resource_policy(call: Call, request: Document) -> Document:
    await _table_of_resource_arn(call, request)
    raise TableError(
        "PolicyNotFoundException",
        f"Resource-based policy not found for the provided ResourceArn: {request['ResourceArn']}",
    )


async def describe_limits(call: Call, request: Document) -> Document:
    return {f"{scope}Max{kind}CapacityUnits": units for scope, units in _QUOTAS.items() for kind in ("Read", "Write")}


async def describe_endpoints(call: Call, request: Document) -> Document:
    return {"Endpoints": [{"Address": call.host, "CachePeriodInMinutes": _ENDPOINT_CACHE_MINUTES}]}


def _empty_list_operation(member: str, **parameters: Shape) -> Operation:
    """A List operation for resources that Quorate cannot create. Its result is always empty."""

    async def run(call: Call, request: Document) -> Document:
        return {member: []}

    return Operation(run, structure(**parameters))


_TABLE_NAME_SHAPE: Final = dataclasses.replace(TABLE_NAME, name_check="utf-16")
_ATTRIBUTE_NAME_SHAPE: Final = Shape(str, 1, 255)
_INT64_SHAPE: Final = Shape(int, high=2**63 - 1)
_KEY_ELEMENT: Final = named(
    "KeySchemaElement", required(AttributeName=_ATTRIBUTE_NAME_SHAPE, KeyType=one_of("HASH", "RANGE"))
)
_THROUGHPUT_PARAMETERS: Final = {
    "ProvisionedThroughput": required(WriteCapacityUnits=POSITIVE_INTEGER, ReadCapacityUnits=POSITIVE_INTEGER),
    "OnDemandThroughput": structure(MaxReadRequestUnits=_INT64_SHAPE, MaxWriteRequestUnits=_INT64_SHAPE),
    "WarmThroughput": structure(ReadUnitsPerSecond=_INT64_SHAPE, WriteUnitsPerSecond=_INT64_SHAPE),
}
_PROJECTION_SHAPE: Final = structure(
    ProjectionType=one_of("ALL", "INCLUDE", "KEYS_ONLY"), NonKeyAttributes=list_of(_ATTRIBUTE_NAME_SHAPE, 1, 20)
)
_REQUIRED_INDEX_PARAMETERS: Final = ("IndexName", "KeySchema", "Projection")
_LOCAL_INDEX_SHAPE: Final = required(
    IndexName=NAME, KeySchema=list_of(_KEY_ELEMENT, 1, 2), Projection=_PROJECTION_SHAPE
)
_GLOBAL_INDEX_SHAPE: Final = structure(
    *_REQUIRED_INDEX_PARAMETERS,
    IndexName=NAME,
    KeySchema=list_of(_KEY_ELEMENT, 1, 8),
    Projection=_PROJECTION_SHAPE,
    **_THROUGHPUT_PARAMETERS,
)
_INDEX_UPDATE_SHAPE: Final = structure(
    Update=structure("IndexName", IndexName=NAME, **_THROUGHPUT_PARAMETERS),
    Create=_GLOBAL_INDEX_SHAPE,
    Delete=required(IndexName=NAME),
)
_TAG_KEY_SHAPE: Final = Shape(str, 1, 128)
_TAGS_SHAPE: Final = list_of(required(Key=_TAG_KEY_SHAPE, Value=Shape(str, 0, 256)))
_STREAM_VIEW_TYPES: Final = one_of("NEW_IMAGE", "OLD_IMAGE", "NEW_AND_OLD_IMAGES", "KEYS_ONLY")
_DEFINITION_PARAMETERS: Final = {
    "AttributeDefinitions": list_of(required(AttributeName=_ATTRIBUTE_NAME_SHAPE, AttributeType=one_of("B", "N", "S"))),
    "TableName": _TABLE_NAME_SHAPE,
    "BillingMode": one_of("PROVISIONED", "PAY_PER_REQUEST"),
    **_THROUGHPUT_PARAMETERS,
    "StreamSpecification": structure("StreamEnabled", StreamEnabled=FLAG, StreamViewType=_STREAM_VIEW_TYPES),
    "SSESpecification": structure(Enabled=FLAG, SSEType=one_of("AES256", "KMS"), KMSMasterKeyId=TEXT),
    "TableClass": one_of("STANDARD", "STANDARD_INFREQUENT_ACCESS"),
    "DeletionProtectionEnabled": FLAG,
    **{name: Shape(list) if name.endswith("s") else TEXT for name in definitions.UNSUPPORTED_PARAMETERS},
}
_CREATE_TABLE_SHAPE: Final = structure(
    "TableName",
    "AttributeDefinitions",
    "KeySchema",
    **_DEFINITION_PARAMETERS,
    KeySchema=list_of(_KEY_ELEMENT, 1, 2),
    GlobalSecondaryIndexes=list_of(_GLOBAL_INDEX_SHAPE),
    LocalSecondaryIndexes=list_of(_LOCAL_INDEX_SHAPE),
    Tags=_TAGS_SHAPE,
)
_UPDATE_TABLE_SHAPE: Final = structure(
    "TableName", **_DEFINITION_PARAMETERS, GlobalSecondaryIndexUpdates=list_of(_INDEX_UPDATE_SHAPE)
)
_TABLE_NAME_REQUEST: Final = required(TableName=_TABLE_NAME_SHAPE)
_RESOURCE_ARN_SHAPE: Final = Shape(str, 1, 1_283)
_UPDATE_TTL_SHAPE: Final = required(
    TableName=TABLE_NAME, TimeToLiveSpecification=required(Enabled=FLAG, AttributeName=_ATTRIBUTE_NAME_SHAPE)
)
_RECOVERY_SHAPE: Final = structure(
    "PointInTimeRecoveryEnabled", PointInTimeRecoveryEnabled=FLAG, RecoveryPeriodInDays=Shape(int, 1, 35)
)
_UPDATE_BACKUPS_SHAPE: Final = required(TableName=TABLE_NAME, PointInTimeRecoverySpecification=_RECOVERY_SHAPE)
OPERATIONS: Final = {
    "CreateTable": Operation(create_table, _CREATE_TABLE_SHAPE, is_audited=True),
    "UpdateTable": Operation(update_table, _UPDATE_TABLE_SHAPE, is_audited=True),
    "DeleteTable": Operation(delete_table, _TABLE_NAME_REQUEST, is_audited=True),
    "DescribeTable": Operation(describe_table, _TABLE_NAME_REQUEST),
    "ListTables": Operation(
        list_tables, structure(Limit=Shape(int, 1, _LISTED_TABLES_MAX), ExclusiveStartTableName=NAME)
    ),
    "TagResource": Operation(tag_resource, required(ResourceArn=_RESOURCE_ARN_SHAPE, Tags=_TAGS_SHAPE)),
    "UntagResource": Operation(
        untag_resource, required(ResourceArn=_RESOURCE_ARN_SHAPE, TagKeys=list_of(_TAG_KEY_SHAPE))
    ),
    "ListTagsOfResource": Operation(list_tags_of_resource, required(ResourceArn=_RESOURCE_ARN_SHAPE)),
    "UpdateTimeToLive": Operation(update_time_to_live, _UPDATE_TTL_SHAPE, is_audited=True),
    "DescribeTimeToLive": Operation(describe_time_to_live, _TABLE_NAME_REQUEST),
    "DescribeContinuousBackups": Operation(handle_continuous_backups, _TABLE_NAME_REQUEST),
    "UpdateContinuousBackups": Operation(handle_continuous_backups, _UPDATE_BACKUPS_SHAPE, is_audited=True),
    "DescribeKinesisStreamingDestination": Operation(describe_kinesis_streaming_destination, _TABLE_NAME_REQUEST),
    "DescribeContributorInsights": Operation(
        describe_contributor_insights, structure("TableName", TableName=TABLE_NAME, IndexName=NAME)
    ),
    "GetResourcePolicy": Operation(get_resource_policy, required(ResourceArn=_RESOURCE_ARN_SHAPE)),
    "DescribeLimits": Operation(describe_limits, structure()),
    "DescribeEndpoints": Operation(describe_endpoints, structure()),
    "ListBackups": _empty_list_operation(
        "BackupSummaries",
        Limit=Shape(int, 1, _LISTED_TABLES_MAX),
        BackupType=one_of("USER", "SYSTEM", "AWS_BACKUP", "ALL"),
    ),
    "ListExports": _empty_list_operation("ExportSummaries", MaxResults=Shape(int, 1, 25)),
    "ListImports": _empty_list_operation("ImportSummaryList", PageSize=Shape(int, 1, 25)),
    "ListGlobalTables": _empty_list_operation(
        "GlobalTables", Limit=POSITIVE_INTEGER, ExclusiveStartGlobalTableName=NAME
    ),
    "ListContributorInsights": Operation(
        list_contributor_insights, structure(TableName=TABLE_NAME, MaxResults=Shape(int, high=_LISTED_TABLES_MAX))
    ),
}
