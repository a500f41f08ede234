"""Generates docs/reference/bucket-properties.md from the declarations of the properties."""

from tools.reference.markdown import document, table

from quorate.dynamo.ring.buckets import PROPERTIES


def page() -> str:
    rows = [(f"`{one.name}`", one.default, one.help) for one in PROPERTIES.values()]
    return document(
        "Bucket properties",
        "[Set them](../start/choose-a-bucket.md#set-properties) with `quorate bucket set BUCKET NAME=VALUE`.",
        table(("Property", "Default", "Meaning"), rows),
        "A migration from an old release [changes some defaults](../operate/upgrades.md#defaults-of-older-clusters).",
    )
