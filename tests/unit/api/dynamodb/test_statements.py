"""PartiQL statements: their results, and their equivalence to the item operations."""

import base64
import random
from typing import Any

import pytest

from quorate.data.tables.idempotency import Attempt
from quorate.metadata.users import Account, User
from tests.support.clusters.table_cluster import TABLE, Document, Refused, TableCluster, index, item, value, values
from tests.unit.api.dynamodb.requests import BUCKET, stream_options

ATTRIBUTE_TYPES = {"pk": "S", "sk": "N", "g": "S", "r": "N"}
INDEXES = {
    "LocalSecondaryIndexes": [index("local", "pk", "r", projection="KEYS_ONLY")],
    "GlobalSecondaryIndexes": [index("global", "g", "r")],
}
WHERE_ONE_ITEM = "WHERE pk = 'a' AND sk = 0"


def statement_entry(statement: str, *parameters: Any) -> Document:
    return {"Statement": statement, "Parameters": list(map(value, parameters)) or None}


def run_statement(cluster: TableCluster, statement: str, *parameters: Any, **more: Any) -> list[Document]:
    """Run the statement, and return the items of all pages."""
    request, found = statement_entry(statement, *parameters) | more, []
    while True:
        page = cluster.ask("ExecuteStatement", **request)
        found += page["Items"]
        if "NextToken" not in page:
            return found
        request["NextToken"] = page["NextToken"]


@pytest.fixture(scope="module")
def filled() -> TableCluster:
    """Items that no test changes: three for each of the partition keys a, b and c."""
    cluster = TableCluster(1)
    cluster.create(ATTRIBUTE_TYPES, **INDEXES)
    for number in range(9):
        more = {"m": {"l": [1, {"x": "deep"}]}, "note": None, "order": "it's"} if number == 0 else {}
        cluster.ask("PutItem", Item=item(pk="abc"[number // 3], sk=number % 3, g="xy"[number % 2], r=-number, **more))
    cluster.world.run(2_000)
    return cluster


@pytest.fixture
def table() -> TableCluster:
    cluster = TableCluster(1)
    cluster.create({"pk": "S", "sk": "N"})
    run_statement(cluster, "INSERT INTO things VALUE {'pk': 'a', 'sk': 0, 'n': 1, 'l': [1, 2], 's': <<'x', 'y'>>}")
    return cluster


@pytest.mark.parametrize(
    ("rest", "expected"),
    [
        ("things WHERE pk = 'b'", "b0 b1 b2"),
        ("things WHERE 'b' = pk AND sk = 1", "b1"),
        ("things WHERE pk = 'b' AND sk = 1 AND r > 0", ""),
        ("things WHERE pk = 'b' AND sk > 0 AND sk < 2", "b1"),
        ("things WHERE pk = 'b' AND sk > 1 AND sk < 1", ""),
        ("things WHERE pk = 'b' AND (sk = 0 OR r = -5) ORDER BY sk DESC", "b2 b0"),
        ("things WHERE pk IN ['c', 'a', 'c'] AND sk BETWEEN 1 AND 2", "a1 a2 c1 c2"),
        ("things WHERE pk = 'a' AND sk <> 1 OR pk = 'c' AND sk NOT IN (0, 1) ORDER BY pk DESC, sk", "c2 a0 a2"),
        ("things WHERE pk = 'z' OR r = -4", "b1"),
        ("things WHERE note IS NULL AND \"order\" = 'it''s' AND m.l[1]['x'] IS STRING", "a0"),
        ("things WHERE pk = 'a' AND m IS MISSING AND NOT Begins_With(g, 'y') -- comment", "a2"),
        ("things WHERE m IS NOT MISSING AND size(m.l) = 2 AND contains(m.l, 1);", "a0"),
        ('"things"."local" WHERE pk = \'a\'', "a2 a1 a0"),
        ("\"things\".\"global\" WHERE g IN ['x', 'y'] AND r >= -3 ORDER BY g DESC, r DESC", "a1 b0 a0 a2"),
        ("things.global WHERE r < -6", "c2 c1"),
    ],
)
def test_a_select_finds_the_same_items_with_any_page_size(filled: TableCluster, rest: str, expected: str) -> None:
    for limit in (None, 1, 2):
        found = run_statement(filled, f"select pk, sk from {rest}", Limit=limit)
        assert [one["pk"]["S"] + one["sk"]["N"] for one in found] == expected.split()


def test_a_select_reads_only_the_key_ranges_in_its_where_clause(filled: TableCluster) -> None:
    statement = "SELECT * FROM things WHERE pk IN ['a', 'c'] AND sk >= 1 AND sk < 2 AND g = 'none'"
    assert "NextToken" in filled.ask("ExecuteStatement", **statement_entry(statement), Limit=2)
    assert "NextToken" not in filled.ask("ExecuteStatement", **statement_entry(statement), Limit=3)


def test_nested_paths_are_returned_under_their_last_path_element(filled: TableCluster) -> None:
    assert run_statement(filled, f"SELECT m.l[0], m.l[1].x, absent FROM things {WHERE_ONE_ITEM}") == [
        {"l[0]": value(1), "x": value("deep")}
    ]


def test_a_select_on_an_index_returns_the_projected_attributes(filled: TableCluster) -> None:
    where = "FROM things.local WHERE pk = 'a' AND r = 0"
    assert run_statement(filled, f"SELECT * {where}") == [item(pk="a", sk=0, r=0)]
    assert run_statement(filled, f"SELECT g {where}") == [item(g="x")]


def test_a_pagination_token_works_only_with_its_own_statement(filled: TableCluster) -> None:
    statement = "SELECT * FROM things WHERE pk = ?"
    token = filled.ask("ExecuteStatement", **statement_entry(statement, "a"), Limit=1)["NextToken"]
    for key, sent in [("b", token), ("a", token[:-4]), ("a", "é"), ("a", base64.b64encode(b"short").decode())]:
        with pytest.raises(Refused, match="NextToken"):
            run_statement(filled, statement, key, NextToken=sent)


@pytest.mark.parametrize(
    "statement",
    [
        *("SELECT", "SELECT * FROM things WHERE", "SELECT * FROM things; SELECT * FROM things", "DROP TABLE things"),
        *(
            "SELECT * FROM things WHERE pk = ?",
            "SELECT * FROM things WHERE pk = 1",
            "SELECT * FROM things WHERE pk = 'a",
        ),
        *("SELECT m, m.l FROM things", "SELECT a.x, b.x FROM things", 'SELECT "" FROM things', "SELECT * FROM ab"),
        *("SELECT * FROM things.absent", "SELECT * FROM things WHERE r", "SELECT * FROM things WHERE upper(g) = 'X'"),
        *[f"SELECT * FROM things {where} ORDER BY sk" for where in ("", "WHERE r = 1", "WHERE pk IN ['a', 'b']")],
        "SELECT * FROM things WHERE pk = 'a' ORDER BY r",
        f"SELECT * FROM things WHERE pk IN {list(map(str, range(51)))}",
        "SELECT * FROM things WHERE " + "(" * 4_000,
        "SELECT * FROM things WHERE " + "NOT " * 2_000 + "r = 1",
        "SELECT * FROM things WHERE r = 1" + " OR r = 1" * 200,
        "SELECT * FROM things" + " " * 8_192,
        *[f"INSERT INTO things VALUE {bad}" for bad in ("1", "{'pk': 'n'}", "{pk: 'n', sk: 0}", "[" * 8_000)],
        *[
            f"INSERT INTO things VALUE {{'pk': 'n', 'sk': 0, 'v': {bad}}}"
            for bad in ("<<>>", "<<1, 'a'>>", "<<1, 1.0>>", "1e999", "1, 'v': 2", "[" * 32 + "1" + "]" * 32)
        ],
        *[
            f"UPDATE things {bad} {WHERE_ONE_ITEM}"
            for bad in ("", "SET pk = 'b'", "SET r = 1 REMOVE r", "SET s = set_add(t, <<1>>)")
        ],
        *(
            "UPDATE things SET n = 1",
            "UPDATE things SET n = 1 WHERE pk = 'a'",
            "DELETE FROM things WHERE pk = 'a' OR sk = 0",
        ),
        f"DELETE FROM things {WHERE_ONE_ITEM} RETURNING ALL NEW *",
        f"EXISTS(SELECT * FROM things {WHERE_ONE_ITEM})",
    ],
    ids=lambda statement: statement[:70],
)
def test_an_invalid_partiql_statement_is_refused(filled: TableCluster, statement: str) -> None:
    with pytest.raises(Refused, match=r"^ValidationException"):
        run_statement(filled, statement)


def test_every_attribute_type_can_be_written_as_a_literal_or_a_parameter(table: TableCluster) -> None:
    literals = "'t': true, 'z': NULL, 'n': -1.50E1, 'ns': <<2, .5>>, 'm': {'e': [], ?: {}}, 'b': ?"
    parameters = [{"S": "name"}, {"B": "YQ=="}]
    run_statement(table, f"INSERT INTO things VALUE {{'pk': '?', 'sk': 1, {literals}}}", Parameters=parameters)
    stored = item(pk="?", sk=1, t=True, z=None, n=-15, ns={2, 0.5}, m={"e": [], "name": {}}) | {"b": parameters[1]}
    assert table.ask("GetItem", Key=item(pk="?", sk=1))["Item"] == stored


def test_an_update_statement_returns_the_requested_values(table: TableCluster) -> None:
    def update(changes: str, returning: str) -> list[Document]:
        return run_statement(
            table, f"UPDATE things {changes} {WHERE_ONE_ITEM} {returning and f'RETURNING {returning} *'}"
        )

    assert update("SET n = n + 1, s = set_add(s, <<'z'>>)", "MODIFIED OLD") == [item(n=1, s={"x", "y"})]
    assert update("SET l = LIST_APPEND(l, [3]) REMOVE n", "MODIFIED NEW") == [item(l=[1, 2, 3])]
    assert update("SET s = set_delete(s, <<'x', 'z'>>) REMOVE l[0]", "") == []
    final = [item(pk="a", sk=0, l=[2, 3], s={"y"}, n=0)]
    assert (
        update("SET n = 0", "ALL NEW")
        == run_statement(table, f"DELETE FROM things {WHERE_ONE_ITEM} RETURNING ALL OLD *")
        == final
    )


def test_insert_update_and_delete_statements_check_whether_the_item_exists(table: TableCluster) -> None:
    before, absent = table.items(), "WHERE pk = 'absent' AND sk = 0"
    for statement, error in [
        ("INSERT INTO things VALUE {'pk': 'a', 'sk': 0}", "DuplicateItem"),
        (f"UPDATE things SET n = 2 {absent}", "ConditionalCheckFailed"),
        (f"UPDATE things SET n = 2 {WHERE_ONE_ITEM} AND n > 1", "ConditionalCheckFailed"),
        (f"DELETE FROM things {WHERE_ONE_ITEM} AND pk = 'b'", "ConditionalCheckFailed"),
    ]:
        with pytest.raises(Refused, match=error) as refused:
            run_statement(table, statement, ReturnValuesOnConditionCheckFailure="ALL_OLD")
        assert refused.value.document.get("Item") == (None if absent in statement else before[0])
    assert run_statement(table, f"DELETE FROM things {absent} AND n = 5 RETURNING ALL OLD *") == []
    assert table.items() == before


def test_a_batch_reports_the_result_of_each_statement(table: TableCluster) -> None:
    def batch(*statements: str) -> Document:
        return table.ask(
            "BatchExecuteStatement", Statements=list(map(statement_entry, statements)), ReturnConsumedCapacity="TOTAL"
        )

    written = batch(
        "INSERT INTO things VALUE {'pk': 'b', 'sk': 0}",
        f"UPDATE things SET n = 2 {WHERE_ONE_ITEM} RETURNING MODIFIED NEW *",
        "UPDATE things SET n = 2 WHERE pk = 'c' AND sk = 0",
        "DELETE FROM absent WHERE pk = 'a'",
        "DELETE things",
    )
    codes = [one.get("Error", {}).get("Code") for one in written["Responses"]]
    assert codes == [None, None, "ConditionalCheckFailed", "ResourceNotFound", "ValidationError"]
    assert written["Responses"][1] == {"TableName": TABLE, "Item": item(n=2)}
    assert [(one["TableName"], one["CapacityUnits"]) for one in written["ConsumedCapacity"]] == [(TABLE, 2)]
    wheres = (WHERE_ONE_ITEM, "WHERE pk = 'b' AND sk = 0 AND n = 2", "WHERE pk = 'a'")
    read = batch(*[f"SELECT n FROM things {where}" for where in wheres])["Responses"]
    assert [(one.get("Item"), "Error" in one) for one in read] == [(item(n=2), False), (None, False), (None, True)]
    for refused in ("SELECT * FROM things WHERE pk = 'b' AND sk = 0", f"UPDATE things REMOVE n {WHERE_ONE_ITEM}"):
        with pytest.raises(Refused, match=r"^ValidationException"):
            batch(f"DELETE FROM things {WHERE_ONE_ITEM}", refused)
    assert len(table.items()) == 2


def test_a_transaction_applies_all_statements_once_or_none(table: TableCluster) -> None:
    def transact(*statements: str, **more: Any) -> list[Document]:
        return list(
            table.ask("ExecuteTransaction", TransactStatements=list(map(statement_entry, statements)), **more)[
                "Responses"
            ]
        )

    insert, add = "INSERT INTO things VALUE {'pk': 'b', 'sk': 0}", f"UPDATE things SET n = n + 1 {WHERE_ONE_ITEM}"
    for _ in range(2):
        transact(insert, add, ClientRequestToken="token")
    with pytest.raises(Refused, match="TransactionCanceled") as refused:
        transact(insert, add, "EXISTS(SELECT * FROM things WHERE pk = 'c' AND sk = 0 AND n IS MISSING)")
    codes = [reason["Code"] for reason in refused.value.document["CancellationReasons"]]
    assert codes == ["DuplicateItem", "None", "ConditionalCheckFailed"]
    transact("DELETE FROM things WHERE pk = 'b' AND sk = 0", f"EXISTS(SELECT * FROM things {WHERE_ONE_ITEM} AND n = 2)")
    reads = [f"SELECT n FROM things {WHERE_ONE_ITEM}", "SELECT * FROM things WHERE pk = 'b' AND sk = 0"]
    assert transact(*reads) == [{"Item": item(n=2)}, {}]
    for bad in ([reads[1], add], [add, add], [f"{add} RETURNING ALL NEW *"], ["SELECT * FROM things"]):
        with pytest.raises(Refused, match=r"^ValidationException"):
            transact(*bad)


@pytest.mark.parametrize("operation", ["ExecuteStatement", "BatchExecuteStatement", "ExecuteTransaction"])
def test_a_statement_is_checked_against_user_rights_and_is_applied_once_if_retried(
    table: TableCluster, operation: str
) -> None:
    one = statement_entry(f"UPDATE things SET n = n + 1 {WHERE_ONE_ITEM}")
    request = {**one, "Statements": [one], "TransactStatements": [one]}
    denied = table.send(operation, request, account=Account("reader", User(read=[BUCKET])))
    table.until(lambda: denied)
    assert "AccessDenied" in str(denied[0].document)
    for is_retry in (False, True):
        replies = table.send(operation, request, attempt=Attempt("id", is_retry))
        table.until(replies.__len__)
        assert replies[0].status == 200
    assert run_statement(table, "SELECT n FROM things") == [item(n=2)]
    with pytest.raises(Refused, match="AccessDenied"):
        table.ask("ExecuteStatement", account=Account("other", User()), **statement_entry("SELECT * FROM things"))


def test_a_retried_batch_does_not_report_an_applied_statement_as_failed() -> None:
    cluster = TableCluster(3)
    cluster.create({"pk": "S", "sk": "N"})
    cluster.ask("PutItem", Item=item(pk="a", sk=0, n=1))
    request = {"Statements": [statement_entry(f"UPDATE things SET n = n + 1 {WHERE_ONE_ITEM}")]}
    for is_retry, status in ((False, 200), (True, 500)):
        replies = cluster.send("BatchExecuteStatement", request, attempt=Attempt("id", is_retry))
        cluster.until(replies.__len__)
        assert replies[0].status == status, replies
        cluster.isolate(1)


EQUIVALENT_UPDATES = [
    ("SET n = ?", "SET n = :v", 1),
    ("SET n = n + ?", "SET n = n + :v", 2),
    ("SET r = if_not_exists(r, 0) - ? SET g = pk", "SET r = if_not_exists(r, :zero) - :v, g = pk", 3),
    ("SET l = list_append(l, ?)", "SET l = list_append(l, :v)", ["x"]),
    ("SET l[0] = ? REMOVE l[1], r", "SET l[0] = :v REMOVE l[1], r", {"a": None}),
    ("SET s = set_add(s, ?)", "ADD s :v", {"x", "z"}),
    ("SET s = set_delete(s, ?) REMOVE n", "DELETE s :v REMOVE n", {"x", "y"}),
]
EQUIVALENT_CONDITIONS = [
    *[("sk >= 0", "attribute_exists(pk)")] * 4,
    ("n > 1", "n > :one"),
    ("n NOT BETWEEN 0 AND 1", "NOT n BETWEEN :zero AND :one"),
    ("(s IS MISSING OR size(l) IN [0, 1])", "(attribute_not_exists(s) OR size(l) IN (:zero, :one))"),
    ("contains(l, 1)", "contains(l, :one)"),
]
RETURN_VALUES_BY_CLAUSE = {
    "ALL OLD": "ALL_OLD",
    "ALL NEW": "ALL_NEW",
    "MODIFIED OLD": "UPDATED_OLD",
    "MODIFIED NEW": "UPDATED_NEW",
}


def with_values(request: Document, operand: Any = None) -> Document:
    texts = " ".join([text for name, text in request.items() if name.endswith("Expression")])
    return request | values(
        **{name: one for name, one in {"v": operand, "zero": 0, "one": 1}.items() if f":{name}" in texts}
    )


def random_write(chance: random.Random, pk: str, sk: int) -> tuple[Document, str, Document]:
    """Return a random write, both as a PartiQL statement and as the equivalent entry of an item transaction."""
    key, where, (condition, expression) = (
        item(pk=pk, sk=sk),
        f"WHERE sk = {sk} AND pk = '{pk}'",
        chance.choice(EQUIVALENT_CONDITIONS),
    )
    kind = chance.choice(["Put", "Put", "Delete", "Update", "Update", "Update"])
    if kind == "Put":
        new = {"pk": pk, "sk": sk, "n": chance.randrange(3), "l": [1] * chance.randrange(3), "s": {"x", "y"}}
        put = {"Item": item(**new), "ConditionExpression": "attribute_not_exists(pk)"}
        return statement_entry("INSERT INTO things VALUE ?", new), kind, put
    if kind == "Delete":
        delete = {"Key": key, "ConditionExpression": f"attribute_not_exists(pk) OR {expression}"}
        return statement_entry(f"DELETE FROM things {where} AND {condition}"), kind, with_values(delete)
    change, update, operand = chance.choice(EQUIVALENT_UPDATES)
    request = {"Key": key, "UpdateExpression": update, "ConditionExpression": f"attribute_exists(pk) AND {expression}"}
    return (
        statement_entry(f"UPDATE things {change} {where} AND {condition}", operand),
        kind,
        with_values(request, operand),
    )


def request_outcome(cluster: TableCluster, operation: str, **request: Any) -> Any:
    """The returned items, or the kind of error."""
    try:
        reply = cluster.ask(operation, **request)
    except Refused as refused:
        reasons = [reason["Code"] for reason in refused.document.get("CancellationReasons", ())]
        return str([refused.kind, *reasons]).replace("DuplicateItem", "ConditionalCheckFailed")
    return [reply["Attributes"]] if "Attributes" in reply else reply.get("Items", [])


@pytest.mark.parametrize(
    ("seed", "rounds"), [(1, 60), *[pytest.param(seed, 1_000, marks=pytest.mark.slow) for seed in (2, 3)]]
)
@pytest.mark.extended
def test_partiql_and_item_operations_produce_equal_tables_and_streams(seed: int, rounds: int) -> None:
    chance, by_statement, by_item = random.Random(seed), TableCluster(1), TableCluster(1)
    arns = [
        cluster.create(ATTRIBUTE_TYPES, **INDEXES, **stream_options())["LatestStreamArn"]
        for cluster in (by_statement, by_item)
    ]
    for _ in range(rounds):
        keys = chance.sample([(pk, sk) for pk in "ab" for sk in (0, 1)], chance.choice([1, 1, 1, 2]))
        writes = [random_write(chance, *key) for key in keys]
        statement, kind, request = writes[0]
        if len(writes) > 1:
            members = [{kind: {"TableName": TABLE, **request}} for _, kind, request in writes]
            expected = request_outcome(by_item, "TransactWriteItems", TransactItems=members)
            assert (
                request_outcome(by_statement, "ExecuteTransaction", TransactStatements=[one[0] for one in writes])
                == expected
            )
        else:
            if kind != "Put":
                returning = chance.choice(list(RETURN_VALUES_BY_CLAUSE)) if kind == "Update" else "ALL OLD"
                statement["Statement"] += f" RETURNING {returning} *"
                request["ReturnValues"] = RETURN_VALUES_BY_CLAUSE[returning]
            assert request_outcome(by_statement, "ExecuteStatement", **statement) == request_outcome(
                by_item, f"{kind}Item", **request
            )
        (condition, expression), name = chance.choice(EQUIVALENT_CONDITIONS[4:]), chance.choice([None, "global"])
        query = {"KeyConditionExpression": f"{'g' if name else 'pk'} = :v", "FilterExpression": expression}
        select = f"SELECT * FROM things{'.global WHERE g' if name else ' WHERE pk'} = 'a' AND {condition}"
        assert run_statement(by_statement, select, Limit=1) == by_item.items(
            "Query", IndexName=name, **with_values(query, "a")
        )
    assert run_statement(by_statement, "SELECT * FROM things") == by_item.items()
    changes = [
        [
            (one["eventName"], one["dynamodb"].get("OldImage"), one["dynamodb"].get("NewImage"))
            for one in cluster.records(arn)
        ]
        for cluster, arn in zip((by_statement, by_item), arns, strict=True)
    ]
    assert changes[0] == changes[1]
    assert {event for event, _, _ in changes[0]} == {"INSERT", "MODIFY", "REMOVE"}


@pytest.mark.parametrize(
    ("rest", "expected"),
    [
        ("WHERE pk = 'a' AND sk IN [2, 0, 2.0, 7, 'text']", "a0 a2"),
        ("WHERE pk = 'a' AND sk IN [0, 2] AND sk > 0", "a2"),
        ("WHERE (pk = 'a' AND sk = 2) OR (pk = 'b' AND sk = 1)", "a2 b1"),
        ("WHERE (pk = 'a' AND sk = 2) OR pk = 'b'", "a2 b0 b1 b2"),
        ("WHERE pk IN ['a', 'c'] AND sk IN [0, 1] ORDER BY pk, sk DESC", "a1 a0 c1 c0"),
        (""". "global" WHERE g = 'x' AND r IN [0, -4]""", "b1 a0"),
    ],
)
def test_a_select_that_lists_exact_keys_reads_no_other_items(filled: TableCluster, rest: str, expected: str) -> None:
    statement, items = f"SELECT pk, sk FROM things {rest}", [item(pk=pk, sk=int(sk)) for pk, sk in expected.split()]
    assert filled.ask("ExecuteStatement", Statement=statement, Limit=len(items))["Items"] == items
    assert run_statement(filled, statement, Limit=1) == items
