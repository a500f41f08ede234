"""DynamoDB requests with very many values, valid or not, to a node of a simulated cluster.

The first requests of a run are often large. Later ones seldom are, so that a long run has time for many different
requests.
"""

from typing import Final

from quorate.api.dynamodb import service
from quorate.api.dynamodb.call import Call
from quorate.base import steps
from quorate.data.database import Database
from quorate.data.long_steps import LongSteps
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.storage import encode
from quorate_testing.fuzz.caps import Caps
from quorate_testing.fuzz.cluster import FuzzCluster
from quorate_testing.fuzz.findings import Findings
from quorate_testing.sim.base.random_streams import Streams

ITERATION_MS_MAX: Final = 1_500
MEMORY_GROWTH_MIB_MAX: Final = 768
REPLY_MS_MAX: Final = 60_000
KEYS: Final = 25
"""Number of distinct keys that the requests use."""
LARGE_COUNTS: Final = (5_000, 20_000, 40_000, 130_000, 500_000)
BODY_BYTES_MAX: Final = 16 << 20

# In these patterns, <…> stands for many copies of its content, # for the number of a copy, and @ for a value.
VALUES: Final = (
    *('{"L":[<{"N":"#"}>]}', '{"L":[<{"N":"1.50"}>]}', '{"L":[<{"S":""}>]}', '{"L":[<{"L":[]}>]}', '{"S":"<\\"{>"}'),
    *(
        '{"M":{<"#":{"NULL":true}>}}',
        '{"NS":[<"#.0">]}',
        '{"SS":[<"#">]}',
        '{"BS":[<"AAAA">]}',
        '{"L":[<{"N":"1e125"}>]}',
    ),
    *('{"L":[<{"NS":["1","2"]}>]}', '{"L":[<[]>]}', '{"L":[<0>]}', '{"S":"x","other":[<{}>]}', '{<"#":null>}'),
)
_KEY_TEMPLATE: Final = '"TableName":"things","Key":{"id":{"S":"$"}}'
_ITEM_TEMPLATE: Final = '"Item":{"id":{"S":"$"},"a":@}'
_BATCH_KEYS_JSON: Final = ",".join(['{"id":{"S":"%d"}}' % number for number in range(KEYS)])  # noqa: UP031
_LONG_CONTAINS_FILTER: Final = " OR ".join(["contains(a,:v)"] * 200)
_SELECT_STATEMENTS: Final = ",".join(
    [f'{{"Statement":"SELECT * FROM things WHERE id=\'{number}\'"}}' for number in range(KEYS)]
)
_UPDATE_STATEMENT: Final = '{"Statement":"UPDATE things SET a=? WHERE id=\'$\'","Parameters":[@]}'
REQUEST_TEMPLATES: Final = (
    *[("PutItem", f'{{"TableName":"things",{_ITEM_TEMPLATE},"ReturnValues":"ALL_OLD"}}')] * 4,
    ("PutItem", '{"TableName":"things","Item":{"id":{"S":"$"},<"#":{"N":"1"}>}}'),
    ("GetItem", f'{{{_KEY_TEMPLATE},"AttributesToGet":[<"#">]}}'),
    ("GetItem", '{"TableName":"things","Key":{"id":@},"Other":@}'),
    ("UpdateItem", f'{{{_KEY_TEMPLATE},"UpdateExpression":"SET a=:v","ExpressionAttributeValues":{{":v":@}}}}'),
    ("UpdateItem", f'{{{_KEY_TEMPLATE},"AttributeUpdates":{{<"#":{{"Value":{{"N":"1"}}}}>}}}}'),
    ("DeleteItem", f'{{{_KEY_TEMPLATE},"Expected":{{"a":{{"Value":@}}}}}}'),
    (
        "DeleteItem",
        f'{{{_KEY_TEMPLATE},"ConditionExpression":"a=:0","ExpressionAttributeValues":{{<":#":{{"N":"1"}}>}}}}',
    ),
    (
        "Scan",
        f'{{"TableName":"things","FilterExpression":"{_LONG_CONTAINS_FILTER}","ExpressionAttributeValues":{{":v":{{"S":"x"}}}}}}',
    ),
    ("Scan", '{"TableName":"things","ScanFilter":{<"#":{"ComparisonOperator":"NULL"}>}}'),
    ("BatchGetItem", f'{{"RequestItems":{{"things":{{"Keys":[{_BATCH_KEYS_JSON}]}}}}}}'),
    ("BatchGetItem", '{"RequestItems":{<"table#":{"Keys":[{}]}>}}'),
    (
        "BatchWriteItem",
        f'{{"RequestItems":{{"things":[{{"PutRequest":{{{_ITEM_TEMPLATE}}}}},{{"PutRequest":{{{_ITEM_TEMPLATE}}}}}]}}}}',
    ),
    ("BatchWriteItem", '{"RequestItems":{"things":[<{}>]}}'),
    ("TransactGetItems", f'{{"TransactItems":[{{"Get":{{{_KEY_TEMPLATE}}}}},{{"Get":{{{_KEY_TEMPLATE}}}}}]}}'),
    (
        "TransactWriteItems",
        f'{{"TransactItems":[{{"Put":{{"TableName":"things",{_ITEM_TEMPLATE}}}}},{{"Delete":{{{_KEY_TEMPLATE}}}}}]}}',
    ),
    ("ExecuteStatement", "{\"Statement\":\"INSERT INTO things VALUE {'id':'$','a':[?,?]}\",\"Parameters\":[@,@]}"),
    ("ExecuteStatement", '{"Statement":"SELECT a,id FROM things WHERE a IN [<#>] OR contains(a,?)","Parameters":[@]}'),
    ("ExecuteStatement", '{"Statement":"SELECT * FROM things WHERE id IN [<?>]","Parameters":[<{"S":"#"}>]}'),
    ("BatchExecuteStatement", f'{{"Statements":[{_SELECT_STATEMENTS}]}}'),
    ("BatchExecuteStatement", '{"Statements":[<{"Statement":"DELETE FROM things WHERE id=\'#\'"}>]}'),
    ("ExecuteTransaction", f'{{"TransactStatements":[{_UPDATE_STATEMENT},{_UPDATE_STATEMENT}]}}'),
    ("CreateTable", '{"TableName":"other","KeySchema":[],"Tags":[<{"Key":"#","Value":""}>]}'),
)
CREATE: Final = (
    b'{"TableName":"things","BillingMode":"PAY_PER_REQUEST","KeySchema":[{"AttributeName":"id","KeyType":"HASH"}],'
    b'"AttributeDefinitions":[{"AttributeName":"id","AttributeType":"S"}]}'
)
"""The body of the CreateTable request."""


class DynamoDbFuzzer:
    """Generates and sends the DynamoDB requests of one seed."""

    def __init__(self, seed: int, faults: Findings) -> None:
        self._findings = faults
        self._rng = Streams(seed).stream("dynamodb")
        self.world = FuzzCluster(seed, faults, size=1)
        self.world.advance(2_000)
        machine, node = self.world.machines[1], self.world.node(1)
        assert machine.process is not None
        self._caps = caps = Caps(faults, machine.process, ITERATION_MS_MAX, MEMORY_GROWTH_MIB_MAX)
        self._database, self._catalog = Database(node, machine.clock, caps, lambda: 0.5), Catalog(node)
        self._database.long_steps = LongSteps(caps, caps)
        self.sent = self.refused = 0

    def run(self, messages: int) -> None:
        """Send `messages` requests. Each must succeed, or get a 400."""
        if self._request_status("CreateTable", CREATE) != 200:
            self._findings.add("the table was not created")
        for _ in range(messages):
            operation, body = self._random_body()
            self._findings.context = f"{operation} of {len(body)} bytes: {body[:300]!r}"
            self.sent += 1
            status = self._request_status(operation, body)
            self.refused += status == 400
            if status not in (200, 400):
                self._findings.add(f"{operation} gets the status {status}")

    def _request_status(self, operation: str, body: bytes) -> int:
        """Send a request and return its HTTP status, or 0 if there was no reply."""
        replies: list[service.Reply] = []
        call = Call(Session(self._database), self._catalog)
        self._caps.begin()
        try:
            steps.run(service.respond(call, f"DynamoDB_20120810.{operation}", body), replies.append)
        except Exception as error:
            self._findings.record_exception(error)
        for _ in range(REPLY_MS_MAX):
            if replies:
                encode(replies[0].document)
                self._caps.end_iteration()
                return replies[0].status
            self._caps.end_iteration()
            self.world.advance(1)
        return 0

    def _random_body(self) -> tuple[str, bytes]:
        rng = self._rng
        operation, text = rng.choice(REQUEST_TEMPLATES)
        is_large = rng.chance(0.001 + 20 / (20 + self.sent))
        for mark, choices in (("@", VALUES), ("$", [str(number) for number in range(KEYS)])):
            while mark in text:
                text = text.replace(mark, rng.choice(choices), 1)
        first, *others = text.split("<")
        parts = [first]
        for other in others:
            pattern, _, rest = other.partition(">")
            count = rng.choice(LARGE_COUNTS) if is_large else rng.below(20)
            parts += [",".join([pattern.replace("#", str(number)) for number in range(count)]), rest]
        body = "".join(parts).encode()[:BODY_BYTES_MAX]
        if rng.chance(0.1):
            at = rng.below(len(body))
            body = body[:at] + rng.choice((b"", b'"', b"\\", b"[" * 5_000, b"}", b"\xff", b"null")) + body[at + 1 :]
        return operation, body
