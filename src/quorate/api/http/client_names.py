"""Tells from its headers who an HTTP or DynamoDB client is, for the slow log, hot keys and the audit log."""

import re
from typing import Final

from multidict import MultiMapping

from quorate.base.limits import CLIENT_NAME_BYTES_MAX
from quorate.interface.client_tools import Tool

_AWS_APPLICATION_ID: Final = re.compile(r"(?:^| )app[/#](\S+)")
_DETAILS: Final = re.compile(r" (?:(?:api|cfg|exec-env|ft|lang|lib|m|md|os|ua)/\S*|\([^()]*\))")
"""What the AWS SDKs report about their platform and settings, and the comments of other clients."""


def client_name_of(headers: MultiMapping[str]) -> bytes:
    agent = headers.get("User-Agent", "")
    application = _AWS_APPLICATION_ID.search(agent)
    name = application[1] if application else _DETAILS.sub("", agent)
    return name.encode("ascii", "backslashreplace")[:CLIENT_NAME_BYTES_MAX]


def tool_of(headers: MultiMapping[str]) -> Tool | None:
    """Recognise a write from the dashboard. Only a browser sends `Origin`, and only the dashboard's is accepted."""
    return Tool.OPERATOR if "Origin" in headers else None
