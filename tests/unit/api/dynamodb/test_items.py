"""Single items: values, conditions, updates and projections."""

from typing import Any

import pytest

from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, index, item, value, values

pytestmark = pytest.mark.cheap_cases

KEY = item(pk="k")
INITIAL_ATTRIBUTES = {
    "n": 5,
    "s": "apple",
    "l": [1, 2, 3],
    "m": {"a": {"b": 1}},
    "ss": {"x", "y"},
    "t": True,
    "z": None,
}


@pytest.fixture
def table(shared: TableCluster) -> TableCluster:
    shared.ask("PutItem", Item=item(pk="k", **INITIAL_ATTRIBUTES))
    return shared


def get_stored_item(cluster: TableCluster, **more: Any) -> Any:
    return cluster.ask("GetItem", Key=KEY, **more).get("Item")


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"N": "-001.2300e2"}, {"N": "-123"}),
        ({"N": "-0.0"}, {"N": "0"}),
        ({"N": "1e-130"}, {"N": "0." + "0" * 129 + "1"}),
        ({"N": "9" * 38 + "e88"}, {"N": "9" * 38 + "0" * 88}),
        ({"NS": ["10", "9.0", "-1"]}, {"NS": ["-1", "9", "10"]}),
        *[
            (same, same)
            for same in ({"S": ""}, {"S": "é😀"}, {"B": "AP8="}, {"BS": ["", "AA=="]}, {"L": []}, {"M": {}})
        ],
    ],
)
def test_attribute_values_are_returned_in_canonical_form(shared: TableCluster, given: Any, expected: Any) -> None:
    shared.ask("PutItem", Item={**KEY, "v": given})
    assert get_stored_item(shared) == {**KEY, "v": expected}


@pytest.mark.parametrize(
    ("condition", "operands", "holds"),
    [
        ("n = :a AND s <> :b", {"a": "5", "b": 1}, False),
        ("n < :a", {"a": 10}, True),
        ("absent <> :a", {"a": 1}, True),
        ("absent < :a", {"a": 1}, False),
        ("n = :a OR n = :b AND s = :a", {"a": 5, "b": 6}, True),
        ("(n = :a OR n = :b) AND s = :a", {"a": 5, "b": 6}, False),
        ("NOT n = :a AND n = :a", {"a": 6}, False),
        ("n between :a and :b and (n) in (:b, :a)", {"a": 5, "b": 6}, True),
        ("contains(s, :a) AND contains(ss, :b) AND contains(l, :c)", {"a": "pp", "b": "x", "c": 2}, True),
        ("begins_with(s, :a)", {"a": "pp"}, False),
        ("size(l) = l[2] AND size(m) = m.a.b AND size(s) = n", {}, True),
        ("attribute_type(z, :a) AND attribute_not_exists(l[3]) AND attribute_exists(m.a)", {"a": "NULL"}, True),
        ("ss = :a AND m = :b", {"a": {"y", "x"}, "b": {"a": {"b": 1}}}, True),
    ],
)
def test_a_write_happens_only_if_its_condition_holds(
    table: TableCluster, condition: str, operands: Any, holds: bool
) -> None:
    request = {"Key": KEY, "ConditionExpression": condition, **values(**operands)}
    if holds:
        table.ask("DeleteItem", **request)
    else:
        with pytest.raises(Refused, match="ConditionalCheckFailed") as refused:
            table.ask("DeleteItem", **request, ReturnValuesOnConditionCheckFailure="ALL_OLD")
        assert refused.value.document["Item"] == get_stored_item(table)
    assert (get_stored_item(table) is None) == holds


@pytest.mark.parametrize(
    ("update", "operands", "changed"),
    [
        ("SET n = s, s = n", {}, {"n": "apple", "s": 5}),
        ("SET n = n - :a, c = if_not_exists(c, :a) + :a", {"a": 0.1}, {"n": 4.9, "c": 0.2}),
        ("SET l = list_append(:a, l), m.a.c = n", {"a": [0]}, {"l": [0, 1, 2, 3], "m": {"a": {"b": 1, "c": 5}}}),
        ("SET l[9] = :a, l[5] = :b, l[1] = s REMOVE l[0], l[3]", {"a": 9, "b": 5}, {"l": ["apple", 3, 5, 9]}),
        ("REMOVE l[0], l[2], m.a.b, absent", {}, {"l": [2], "m": {"a": {}}}),
        ("ADD n :a, c :a, ss :b", {"a": -7, "b": {"a", "x"}}, {"n": -2, "c": -7, "ss": {"a", "x", "y"}}),
        ("DELETE ss :a, absent :a", {"a": {"x", "q"}}, {"ss": {"y"}}),
        ("SET c = m, m.a.b = n", {}, {"c": {"a": {"b": 1}}, "m": {"a": {"b": 5}}}),
    ],
)
def test_an_update_expression_reads_the_item_as_it_was_before_the_update(
    table: TableCluster, update: str, operands: Any, changed: Any
) -> None:
    reply = table.ask("UpdateItem", Key=KEY, UpdateExpression=update, ReturnValues="ALL_NEW", **values(**operands))
    assert reply["Attributes"] == get_stored_item(table) == item(pk="k", **INITIAL_ATTRIBUTES | changed)


def test_update_results_and_projections_contain_only_the_requested_paths(table: TableCluster) -> None:
    assert get_stored_item(table, ProjectionExpression="l[2], l[0], m.a.x, s") == item(l=[1, 3], s="apple")
    update = {"UpdateExpression": "SET m.a.b = :a DELETE ss :b", **values(a=2, b={"x", "y"})}
    old = table.ask("UpdateItem", Key=KEY, ReturnValues="UPDATED_OLD", **update)
    assert old["Attributes"] == item(m={"a": {"b": 1}}, ss={"x", "y"})
    assert table.ask("UpdateItem", Key=KEY, ReturnValues="UPDATED_NEW", **update)["Attributes"] == item(
        m={"a": {"b": 2}}
    )


def test_the_legacy_dynamodb_request_parameters_are_supported(table: TableCluster) -> None:
    updates = {"l": {"Action": "ADD", "Value": value([4])}, "a.b": {"Value": value(1)}, "s": {"Action": "DELETE"}}
    expected = {"n": {"ComparisonOperator": "GT", "Value": value(9)}, "absent": {"Exists": False}}
    with pytest.raises(Refused, match="ConditionalCheckFailed"):
        table.ask("UpdateItem", Key=KEY, AttributeUpdates=updates, Expected=expected)
    table.ask("UpdateItem", Key=KEY, AttributeUpdates=updates, Expected=expected, ConditionalOperator="OR")
    assert get_stored_item(table, AttributesToGet=["l", "a.b", "s"]) == {"l": value([1, 2, 3, 4]), "a.b": value(1)}


@pytest.mark.parametrize(
    ("update", "creates"),
    [
        ({"AttributeUpdates": {"s": {"Action": "DELETE"}}}, False),
        ({"UpdateExpression": "REMOVE s"}, False),
        ({"UpdateExpression": "REMOVE s DELETE ss :a", **values(a={"x"})}, False),
        ({"UpdateExpression": "REMOVE s ADD n :a", **values(a=1)}, True),
        ({}, True),
    ],
)
def test_an_update_that_only_removes_creates_no_item(table: TableCluster, update: Any, creates: bool) -> None:
    table.ask("DeleteItem", Key=KEY)
    table.ask("UpdateItem", Key=KEY, **update)
    assert (get_stored_item(table) is not None) == creates


def test_the_legacy_not_contains_operator_requires_the_attribute_to_exist(table: TableCluster) -> None:
    def count(name: str, member: str) -> int:
        lacks = {name: {"ComparisonOperator": "NOT_CONTAINS", "AttributeValueList": [value(member)]}}
        return table.ask("Scan", ScanFilter=lacks)["Count"]

    assert [count("ss", "other"), count("ss", "x"), count("absent", "x")] == [1, 0, 0]


def test_removing_a_list_element_returns_the_element_that_moved_into_its_place(table: TableCluster) -> None:
    reply = table.ask("UpdateItem", Key=KEY, UpdateExpression="REMOVE l[0], s", ReturnValues="UPDATED_NEW")
    assert reply["Attributes"] == item(l=[2])


def test_consumed_capacity_names_the_table_as_the_request_did(shared: TableCluster) -> None:
    arn = shared.ask("DescribeTable")["Table"]["TableArn"]
    for name in (arn, TABLE):
        named = {"TableName": name, "Key": KEY}
        for operation, request in [
            *[(operation, named) for operation in ("GetItem", "UpdateItem", "Scan")],
            ("BatchGetItem", {"RequestItems": {name: {"Keys": [KEY]}}}),
            ("BatchWriteItem", {"RequestItems": {name: [{"PutRequest": {"Item": KEY}}]}}),
            ("TransactGetItems", {"TransactItems": [{"Get": named}]}),
            ("TransactWriteItems", {"TransactItems": [{"Delete": named}]}),
        ]:
            consumed = shared.ask(operation, ReturnConsumedCapacity="TOTAL", **request)["ConsumedCapacity"]
            assert (consumed[0] if isinstance(consumed, list) else consumed)["TableName"] == name, operation


def test_an_item_and_its_entry_in_a_local_index_share_the_size_limit() -> None:
    cluster = TableCluster(1)
    cluster.create({"pk": "S", "sk": "S", "r": "S"}, LocalSecondaryIndexes=[index("local", "pk", "r")])
    key, large = item(pk="p", sk="s"), item(v="x" * 201 * 1024)
    cluster.ask("PutItem", Item=key | item(r="r", v="x" * 199 * 1024))
    with pytest.raises(Refused, match="size has exceeded"):
        cluster.ask("PutItem", Item=key | large | item(r="r"))
    cluster.ask("PutItem", Item=key | large)  # The item is not in the index.
    with pytest.raises(Refused, match="size to update"):
        cluster.ask("UpdateItem", Key=key, UpdateExpression="SET r = sk")


def test_consumed_capacity_is_based_on_the_larger_of_the_old_and_the_new_item(shared: TableCluster) -> None:
    def units(operation: str, **request: Any) -> float:
        return shared.ask(operation, ReturnConsumedCapacity="TOTAL", **request)["ConsumedCapacity"]["CapacityUnits"]

    assert units("PutItem", Item=item(pk="k", v="x" * 4093)) == 5
    assert (units("GetItem", Key=KEY), units("GetItem", Key=KEY, ConsistentRead=True)) == (1, 2)
    assert (units("PutItem", Item=KEY), units("DeleteItem", Key=KEY)) == (5, 1)


def nested_list(depth: int) -> Any:
    return 1 if depth == 1 else [nested_list(depth - 1)]


def test_values_exactly_at_the_limits_are_allowed(shared: TableCluster) -> None:
    shared.ask("PutItem", Item=item(pk="k" * 2048, v=nested_list(32)))
    shared.ask("PutItem", Item=item(pk="k", v="x" * (400 * 1024 - 4)))
    with pytest.raises(Refused, match="size to update"):
        shared.ask("UpdateItem", Key=KEY, UpdateExpression="SET w = :a", **values(a=""))


BAD_VALUES = [
    *[{"N": text} for text in ("", "1e126", "1e-131", "1" * 39, " 1", "1_0", "NaN", "٣", "1e99999999999", ".")],
    *[{}, {"S": "a", "N": "1"}, {"NULL": False}, {"SS": []}, {"NS": ["1", "1.0"]}, {"L": [{}]}, value(nested_list(33))],
    value("x" * 400 * 1024),
]
BAD_CONDITIONS = [
    *("", "n", "n =", "n = :a = :a", "((n = :a))", "n = :a AND s", "name = :a", "#n = :a", "n = :b", "n = n"),
    *("size(n)", "SIZE(n) = :a", "begins_with(s, :a)", "attribute_exists(:a)", "n = contains(s, :a)", "n.[1] = :a"),
    *("if_not_exists(n, :a)", "attribute_exists(n)", "n IN (" + ":a," * 100 + ":a)", "(" * 2000, "NOT " * 900 + "n=:a"),
]
BAD_UPDATES = [
    *("SET pk = :a", "SET n = :a SET s = :a", "SET m = :a REMOVE m.a", "SET l[0] = :a, l.a = :a", "SET q.r = :a"),
    *("SET n = absent + :a", "SET n = s + :a", "SET n = n + :a + :a", "ADD s :a", "DELETE ss :a", "ADD n n"),
    *("SET l = list_append(l, :a)", "SET n = size(l), s = :a", "SET n[0] = :a"),
]


@pytest.mark.sample(30)
@pytest.mark.parametrize(
    ("operation", "request_"),
    [
        *[("PutItem", {"Item": {**KEY, "v": bad}}) for bad in BAD_VALUES],
        *[("PutItem", {"Item": bad}) for bad in ({}, item(pk=1), item(pk=""), item(pk="é" * 1025))],
        *[("DeleteItem", {"Key": KEY, "ConditionExpression": bad, **values(a=1)}) for bad in BAD_CONDITIONS],
        *[("UpdateItem", {"Key": KEY, "UpdateExpression": bad, **values(a=1)}) for bad in BAD_UPDATES],
        ("DeleteItem", {"Key": item(pk="k", other=1)}),
        ("DeleteItem", {"Key": KEY, "ReturnValues": "ALL_NEW"}),
        ("DeleteItem", {"Key": KEY, "ReturnConsumedCapacity": "ALL"}),
        ("DeleteItem", {"Key": KEY, "Expected": {"n": {"Exists": True}}}),
        ("DeleteItem", {"Key": KEY, "Expected": {}, "ConditionExpression": "attribute_exists(n)"}),
        ("DeleteItem", {"Key": KEY, "TableName": "no spaces"}),
    ],
)
def test_a_bad_request_changes_nothing(table: TableCluster, operation: str, request_: Any) -> None:
    with pytest.raises(Refused, match=r"^ValidationException"):
        table.ask(operation, **request_)
    assert get_stored_item(table) == item(pk="k", **INITIAL_ATTRIBUTES)


@pytest.mark.parametrize("body", [b"", b"[]", b'{"TableName": 1}', b"\xff", b'{"Key":' + b"[" * 100_000])
def test_a_malformed_body_is_refused(shared: TableCluster, body: bytes) -> None:
    assert shared.send("GetItem", body)[0].status == 400


@pytest.mark.parametrize(
    ("operation", "instead"),
    [("CreateBackup", "quorate backup"), ("ImportTable", "quorate import"), ("CreateGlobalTable", "regions")],
)
def test_an_unsupported_operation_names_what_to_use_instead(shared: TableCluster, operation: str, instead: str) -> None:
    with pytest.raises(Refused, match=f"{operation}.*{instead}"):
        shared.ask(f"DynamoDB_20120810.{operation}")
