"""Explains in plain words why a JSON document does not fit its type. msgspec uses its own notation for that."""

import re
from typing import Final

_TYPES: Final = {
    "int": "a whole number",
    "float": "a number",
    "str": "a string",
    "bool": "true or false",
    "array": "an array",
    "object": "an object",
    "bytes": "a base64 string",
}
_BOUNDS: Final = {">=": "at least", "<=": "at most", ">": "above", "<": "below"}
_PLACE: Final = re.compile(r"(.*?)(?: - at `\$\.?(.*)`)?", re.DOTALL)


def describe_invalid_document(error: Exception) -> str:
    """For example, "weight must be at least 1" for msgspec's "Expected `int` >= 1 - at `$.weight`"."""
    parts = _PLACE.fullmatch(str(error))
    assert parts is not None, "the pattern matches any text"
    rule = _describe_rule(parts[1])
    return f"{parts[2] or 'the document'} {rule}" if rule else f"the body is not a valid JSON document: {error}"


def _describe_rule(text: str) -> str:
    if found := re.fullmatch(r"Expected `(\w+)` (of length )?([<>]=?) (\S+)", text):
        unit = (" character" if found[1] == "str" else " element") + "s" * (found[4] != "1")
        bound = f"{_BOUNDS[found[3]]} {found[4]}"
        return f"must have {bound}{unit}" if found[2] else f"must be {bound}"
    if found := re.fullmatch(r"Expected `([\w| ]+)`, got `\w+`", text):
        return "must be " + " or ".join(_TYPES.get(name, name) for name in found[1].split(" | "))
    if found := re.fullmatch(r"Object (missing required|contains unknown) field `(.*)`", text, re.DOTALL):
        return f"{'needs the' if found[1].startswith('missing') else 'cannot have a'} field '{found[2]}'"
    if found := re.fullmatch(r"Invalid (?:enum )?value (.*)", text, re.DOTALL):
        return f"cannot be {found[1]}"
    if text.endswith("out of range"):
        return "is out of range"
    return "has the wrong format" if text.startswith(("Expected `", "Invalid base64")) else ""
