"""Whatever a request holds, it gets a reply or a 400."""

import random
import re

import pytest

from quorate.api.dynamodb.service import OPERATIONS
from quorate.data.tables.storage import encode
from tests.support.clusters.table_cluster import TABLE, TableCluster, index, item
from tests.support.scenarios.random_requests import (
    FORMS_BY_PARAMETER,
    JUNK_VALUES,
    NOISE_TOKENS,
    VALUES,
    random_expression,
    random_value_of_shape,
)


@pytest.mark.extended
def test_fuzzed_expressions_get_a_reply_or_a_400(shared: TableCluster, rounds: int = 600) -> None:
    chance, statuses = random.Random(rounds), []
    for _ in range(rounds):
        if not statuses or statuses[-1] == 200:
            shared.ask("PutItem", Item=item(pk="k", a=1, l=[1, [2]], m={"a": {"a"}}))
        parameter = chance.choice(list(FORMS_BY_PARAMETER))
        text = random_expression(chance, FORMS_BY_PARAMETER[parameter])
        request = {"TableName": TABLE, "Key": item(pk="k"), parameter: text, "ReturnValues": "UPDATED_NEW"}
        request["ExpressionAttributeValues"] = {name: one for name, one in VALUES.items() if name in text} or None
        request["ExpressionAttributeNames"] = {"#n": "a"} if "#n" in text else None
        replies = shared.send("UpdateItem", request)
        shared.until(replies.__len__)
        statuses.append(replies[0].status)
    assert set(statuses) == {200, 400}


PARTIQL_STATEMENTS = [
    "SELECT a, l[0], m.a FROM things WHERE pk IN ['k', ?] AND NOT (a BETWEEN 1 AND 2 OR size(l) > ?) ORDER BY pk DESC",
    "SELECT * FROM \"things\".\"by_g\" WHERE g = ? AND begins_with(pk, 'k') AND m['a'] IS NOT MISSING;",
    "INSERT INTO things VALUE {'pk': ?, 'l': [1, -2.5e3, {'a': <<'x', 'y'>>}], 'g': 'g', 'b': TRUE, 'n': NULL}",
    "UPDATE things SET a = (a + ?), l = list_append(l, [?]) SET s = set_add(s, <<1>>) REMOVE m.a WHERE pk = 'k'",
    "DELETE FROM things WHERE pk = ? AND contains(l, 1) AND a <> 2 RETURNING ALL OLD * -- comment",
    "EXISTS(SELECT * FROM things WHERE pk = 'k' AND attribute_type(a, 'N'))",
]
WORDS = [word for text in PARTIQL_STATEMENTS for word in re.findall(r"\w+|'\w+'|<<|>>|\S", text)]


@pytest.mark.parametrize("rounds", [400, pytest.param(20_000, marks=pytest.mark.slow)])
@pytest.mark.extended
def test_fuzzed_statements_get_a_reply_or_a_400(rounds: int) -> None:
    """The fuzzer takes valid statements, and replaces, removes or repeats a few of their words."""
    cluster, chance, statuses = TableCluster(1), random.Random(rounds), set()
    cluster.create({"pk": "S", "g": "S"}, GlobalSecondaryIndexes=[index("by_g", "g")])
    for number in range(rounds):
        if number % 10 == 0:
            cluster.ask("PutItem", Item=item(pk="k", g="k", a=1, l=[1, [2]], m={"a": {"a"}}))
        words = re.findall(r"""-?[\d.]*\d(?:e\d)?|\w+|'\w+'|"\w+"|<<|>>|<>|--|\S""", chance.choice(PARTIQL_STATEMENTS))
        for _ in range(chance.choice([0, 1, 1, 2, 5])):
            at = chance.randrange(len(words))
            words[at] = " ".join(
                [chance.choice([*WORDS, *NOISE_TOKENS, '""', "''", "/*"])] * chance.choice([1, 1, 1, 2, 500])
            )
        text = " ".join(words)
        parameters = chance.choices(
            [*VALUES.values(), *[{"S": "k"}] * 8, chance.choice(JUNK_VALUES)], k=text.count("?")
        )
        entry = {"Statement": text, "Parameters": parameters or None}
        request = {**entry, "Limit": 1, "Statements": [entry], "TransactStatements": [entry]}
        replies = cluster.send(
            chance.choice(["ExecuteStatement", "BatchExecuteStatement", "ExecuteTransaction"]), request
        )
        cluster.until(replies.__len__)
        statuses.add(replies[0].status)
        encode(replies[0].document)
    assert statuses == {200, 400}


def test_fuzzed_parameters_get_a_reply_or_a_400(rounds: int = 1_500) -> None:
    cluster, chance, statuses = TableCluster(1), random.Random(rounds), set()
    cluster.create({"pk": "S", "g": "S"}, GlobalSecondaryIndexes=[index("by_g", "g")])
    targets = [target for target in OPERATIONS if not target.endswith("DeleteTable")]
    for _ in range(rounds):
        target = chance.choice(targets)
        replies = cluster.send(target, random_value_of_shape(chance, OPERATIONS[target].shape))
        cluster.until(replies.__len__)
        statuses.add(replies[0].status)
    assert statuses == {200, 400}
