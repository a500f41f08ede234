"""Builds KV.STATUS documents from the few fields that a test cares about."""

from typing import Any

import msgspec

from quorate.base.members import Member


def member_status(name: str, **report: Any) -> dict[str, Any]:
    host = name.partition(".")[0]
    member = Member(1, "0" * 32, name, host, "", 1, f"{name}:7601", f"{name}:7401", f"{name}:7501")
    return {**msgspec.to_builtins(member), "tokens": 16, "report": report}


def status_document(reports: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """The status of nodes that are up and connected, unless their `reports` differ."""
    healthy = {"state": "up", "connected_to": list(reports)}
    members = [member_status(name, **healthy | report) for name, report in reports.items()]
    return {"cluster_id": "c", "ring_version": 1, "partitions": 1024, "seen_by": members[0]["name"], "members": members}
