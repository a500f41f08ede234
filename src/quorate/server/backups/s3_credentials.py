"""Checks that the environment names a source of S3 credentials. The S3 library fetches and renews them.

Without a complete source, the library would query a cloud's metadata address, even outside that cloud.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from quorate.base.errors import CallerError

_INSTANCE_ROLE_VARIABLE: Final = "QUORATE_S3_INSTANCE_ROLE"
_VARIABLES_BY_SOURCE: Final = (
    ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
)
"""The environment variables of each source of credentials, in the S3 library's order of preference."""


def require_credentials(environment: Mapping[str, str]) -> None:
    """Raise `CallerError` if the first source of credentials that has any variable set is incomplete, or if there is no
    source and the instance role is not enabled."""
    for names in _VARIABLES_BY_SOURCE:
        if all(map(environment.get, names)):
            return
        if any(name in environment for name in names):
            raise CallerError(f"the S3 credentials are incomplete. Set or unset {' and '.join(names)}")
    if environment.get(_INSTANCE_ROLE_VARIABLE, "").lower() not in ("true", "1"):
        raise CallerError(
            "S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment, the variables of a web identity "
            f"or container role, or {_INSTANCE_ROLE_VARIABLE}=true. To write a backup, every node must be started with "
            "them"
        )
    if environment.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise CallerError(f"AWS_EC2_METADATA_DISABLED conflicts with {_INSTANCE_ROLE_VARIABLE}. Unset one of them")
