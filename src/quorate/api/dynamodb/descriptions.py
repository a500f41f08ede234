"""Builds the `TableDescription` that operations on tables return."""

from datetime import UTC, datetime, timedelta

from quorate.api.dynamodb.call import Call, Document
from quorate.api.dynamodb.definitions import ON_DEMAND, ON_DEMAND_SINCE, THROUGHPUT, attribute_types, warm_throughput
from quorate.data.tables.table import ENCRYPTION_SETTING, Index, KeySchema, Stream, Table


def describe_key_schema(schema: KeySchema) -> list[Document]:
    parts = (("HASH", schema.partition), ("RANGE", schema.sort))
    return [{"AttributeName": name, "KeyType": kind} for kind, attributes in parts for name, _ in attributes]


def stream_label(stream: Stream) -> str:
    created = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=stream.created_ms)
    return created.replace(tzinfo=None).isoformat(timespec="milliseconds")


def created_ms_of(label: str) -> int:
    """Return the creation time that a stream's label encodes (the inverse of `stream_label`). Returns 0 if the text is
    not a valid label."""
    try:
        created = datetime.fromisoformat(label).replace(tzinfo=UTC)
    except ValueError:
        return 0
    return max(0, (created - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1))


def stream_arn(call: Call, table: Table, stream: Stream) -> str:
    return f"{call.arn(table)}/stream/{stream_label(stream)}"


def describe_table_state(call: Call, table: Table, status: str = "") -> Document:
    is_settled = call.session.now_ms() >= table.settles_ms
    status = status or ("DELETING" if table.deleting else "ACTIVE" if is_settled else "UPDATING")
    count, size = table.counts.get("", (0, 0))
    found: Document = {
        "TableName": table.name,
        "TableArn": call.arn(table),
        "TableId": table.id,
        "TableStatus": status,
        "CreationDateTime": table.created_ms / 1000,
        "AttributeDefinitions": [
            {"AttributeName": name, "AttributeType": kind} for name, kind in sorted(attribute_types(table).items())
        ],
        "KeySchema": describe_key_schema(table.schema),
        "ItemCount": count,
        "TableSizeBytes": size,
        "DeletionProtectionEnabled": table.protected,
        **_describe_throughput(table.settings),
    }
    if (mode := table.settings["BillingMode"]) == ON_DEMAND or ON_DEMAND_SINCE in table.settings:
        since_s = table.settings.get(ON_DEMAND_SINCE, table.created_ms) / 1000
        found["BillingModeSummary"] = {"BillingMode": mode, "LastUpdateToPayPerRequestDateTime": since_s}
    if "TableClass" in table.settings:
        found["TableClassSummary"] = {"TableClass": table.settings["TableClass"]}
    if ENCRYPTION_SETTING in table.settings:
        found["SSEDescription"] = table.settings[ENCRYPTION_SETTING]
    for index in table.indexes:
        described = describe_index(call, table, index, "ACTIVE" if status == "UPDATING" else status)
        found.setdefault(f"{'Local' if index.local else 'Global'}SecondaryIndexes", []).append(described)
    if table.stream is not None:
        found["StreamSpecification"] = {"StreamEnabled": True, "StreamViewType": table.stream.view}
    for latest in table.streams[-1:]:
        found |= {"LatestStreamLabel": stream_label(latest), "LatestStreamArn": stream_arn(call, table, latest)}
    return found


def describe_index(call: Call, table: Table, index: Index, status: str) -> Document:
    count, size = table.counts.get(index.name, (0, 0))
    found = {
        "IndexName": index.name,
        "IndexArn": f"{call.arn(table)}/index/{index.name}",
        "KeySchema": describe_key_schema(index.schema),
        "Projection": {
            "ProjectionType": index.projection,
            **({"NonKeyAttributes": index.included} if index.included else {}),
        },
        "ItemCount": count,
        "IndexSizeBytes": size,
    }
    return found if index.local else {**found, "IndexStatus": status, **_describe_throughput(index.settings)}


def _describe_throughput(settings: Document) -> Document:
    provisioned = settings.get(THROUGHPUT, {"ReadCapacityUnits": 0, "WriteCapacityUnits": 0})
    found = {
        THROUGHPUT: {**provisioned, "NumberOfDecreasesToday": 0},
        "WarmThroughput": {**warm_throughput(settings), "Status": "ACTIVE"},
    }
    return found | {name: value for name, value in settings.items() if name == "OnDemandThroughput"}
