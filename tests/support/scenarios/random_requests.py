"""Random expressions and requests of DynamoDB's API, valid or not."""

import random
from typing import Any

from quorate.api.dynamodb.shapes import Shape
from tests.support.clusters.table_cluster import TABLE, item, values

EXPRESSION_OPERANDS = ["a", "l[0]", "l[7]", "m.a", "m", "l", "#n", ":n", ":s", ":l", ":ss", "size(l)", "pk"]
FORMS_BY_PARAMETER = {
    "ConditionExpression": ["(@)", "NOT @", "@ AND @", "@ OR @", "_ = _", "_ < _", "_ BETWEEN _ AND _", "_ IN (_, _)"]
    + [f"{name}(_, _)" for name in ("contains", "begins_with", "attribute_type")],
    "UpdateExpression": ["@ @", "SET _ = _", "SET _ = _ + _", "REMOVE _, _", "ADD _ _", "DELETE _ _"]
    + [f"SET _ = {name}(_, _)" for name in ("list_append", "if_not_exists")],
}
NOISE_TOKENS = [*"()[].,#:=<+-\0é٣", "AND", "SET", "99999999999", "<EOF>", "size", ""]
JUNK_VALUES = [
    None,
    True,
    0,
    -1,
    1.5,
    10**30,
    "",
    "pk",
    [],
    [None],
    {},
    {"a": None},
    {"S": 1},
    {"B": "?==="},
    {"L": [1]},
]
VALUES = values(n=1, s="S", l=[1], ss={"a"})["ExpressionAttributeValues"]


def random_expression(chance: random.Random, forms: list[str]) -> str:
    text = "@"
    while "@" in text and len(text) < 200:
        text = text.replace("@", chance.choice(forms), 1)
    for _ in range(text.count("_")):
        text = text.replace(" _", " " + chance.choice(EXPRESSION_OPERANDS), 1).replace(
            "(_", "(" + chance.choice(EXPRESSION_OPERANDS), 1
        )
    text = chance.choice(EXPRESSION_OPERANDS) + text[1:] if text[0] == "_" else text
    at = chance.randrange(len(text))
    return text[:at] + chance.choice(NOISE_TOKENS) + text[at + 1 :] if chance.random() < 0.3 else text


def random_value_of_shape(chance: random.Random, shape: Shape, name: str = "") -> Any:
    if chance.random() < 0.03:
        return chance.choice(JUNK_VALUES)
    if shape.members is not None:
        wanted = [name for name in shape.members if name in shape.required or chance.random() < 0.2]
        return {name: random_value_of_shape(chance, shape.members[name], name) for name in wanted}
    if shape.element is not None:
        elements = [random_value_of_shape(chance, shape.element) for _ in range(chance.choice([0, 1, 1, 1, 2]))]
        return (
            elements
            if shape.kind is list
            else dict(zip([TABLE if name == "RequestItems" else "pk", "g"], elements, strict=False))
        )
    if shape.kind is dict:
        return chance.choice([item(pk="k"), item(pk="k", g="g"), {"S": "k"}, {"N": "1"}, VALUES])
    texts = [TABLE] if name == "TableName" else ["pk", "g", "by_g", "pk = :s", f"arn:aws:dynamodb:r:1:table/{TABLE}"]
    return chance.choice(shape.choices or {str: texts, bool: [True, False]}.get(shape.kind, [1, 2]))
