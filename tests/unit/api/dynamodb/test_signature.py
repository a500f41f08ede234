"""Signature checks agree with botocore's signer."""

from datetime import datetime
from typing import Any

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from quorate.api.dynamodb.signature import parse_signature, verify
from quorate.data.tables.errors import TableError


def sign_and_verify(
    secret: str = "secret", body: bytes = b"{}", late_ms: int = 0, service: str = "dynamodb", **changed: Any
) -> None:
    headers = {"Host": "127.0.0.1:7501", "X-Amz-Target": "DynamoDB_20120810.Scan", "X-Spaced": "a   b"}
    request = AWSRequest("POST", "http://127.0.0.1:7501/", headers, b"{}")
    SigV4Auth(Credentials("id", "secret"), service, "eu-west-1").add_auth(request)
    sent = {name.lower(): value for name, value in request.headers.items()}
    now_ms = int(1000 * datetime.fromisoformat(sent["x-amz-date"]).timestamp()) + late_ms
    sent |= {name.replace("_", "-"): value for name, value in changed.items()}
    verify(parse_signature(sent["authorization"]), secret, "/", lambda name: [sent[name]], body, now_ms)


@pytest.mark.parametrize(
    "change",
    [
        {"secret": "other"},
        {"body": b"{ }"},
        {"late_ms": 16 * 60_000},
        {"late_ms": -16 * 60_000},
        {"service": "s3"},
        {"x_amz_target": "DynamoDB_20120810.DeleteTable"},
        {"x_amz_date": "é"},
        {"authorization": ""},
        {"authorization": "Basic YTpi"},
    ],
)
def test_only_the_request_that_was_signed_is_accepted(change: Any) -> None:
    sign_and_verify(late_ms=14 * 60_000)
    with pytest.raises(TableError):
        sign_and_verify(**change)
