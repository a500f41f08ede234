"""An application that stores and reads plain values, with only the calls that the first release had.

It runs under the Python of any release: `python application.py ADDRESS TASK`, with JSON on stdin and stdout.
"""

from __future__ import annotations

import hashlib
import json
import os
import sys

import quorate

BUCKETS = ("carts", "sessions")
DAY_S = 86_400


def store(db, _given):
    """Store the sample values. Returns the contexts that the application keeps."""
    carts = db.bucket("carts")
    for number in range(50):
        carts.put(f"cart {number}", {"items": number})
    carts.put("text", "Grüße")
    carts.put("empty", b"")
    carts.put("large", bytes(range(256)) * 2_000)
    carts.put(b"\x00\xff{tag}:", b"<p>", content_type="text/html")
    carts.put("mortal", 1, ttl=DAY_S)
    carts.delete("deleted", carts.put("deleted", 1))
    db.bucket("sessions").put("alice", "token")
    for key in ("siblings", "merged"):
        seen = carts.put(key, "base")
        carts.put(key, "one", seen)
        carts.put(key, "other", seen)
    return {"kept": carts.put("kept", "before"), "merged": carts.get("merged").context}


def read(db, _given):
    """Return the content type and digest of every sibling, by bucket and key."""
    found = {}
    for name in BUCKETS:
        bucket = db.bucket(name)
        for key in bucket.keys():  # noqa: SIM118 - a bucket is no dict
            found[f"{name}/{key!a}"] = sorted(
                f"{one.content_type or 'application/octet-stream'} {hashlib.sha256(one.data).hexdigest()}"
                for one in bucket.get(key).siblings
            )
    return found


def overwrite(db, contexts):
    """Write with contexts from before the upgrade, and return the values that remain."""
    carts = db.bucket("carts")
    for key, context in contexts.items():
        carts.put(key, "after", context)
    return {key: [one.value for one in carts.get(key).siblings] for key in contexts}


if __name__ == "__main__":
    with quorate.connect(sys.argv[1], password=os.environ["QUORATE_PASSWORD"], timeout_ms=20_000) as client:
        task = {"store": store, "read": read, "overwrite": overwrite}[sys.argv[2]]
        json.dump(task(client, json.load(sys.stdin)), sys.stdout)
