"""The object storage services that a URL can name, and the environment variables that configure each.

The library fetches and renews credentials. Without a complete source of them, it would query a cloud's metadata
address, even outside that cloud. So that needs an explicit variable.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.base.errors import CallerError


class Cloud(NamedTuple):
    prefix: str
    """The start of its variables' names."""
    endpoint_variables: tuple[str, ...]
    """In the order of preference."""
    secret_variables: tuple[str, ...]
    connection_advice: str


S3: Final = Cloud(
    "AWS",
    ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"),
    ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"),
    "Check AWS_ENDPOINT_URL and AWS_REGION",
)
GOOGLE: Final = Cloud(
    "GOOGLE",
    ("GOOGLE_BASE_URL",),
    ("GOOGLE_SERVICE_ACCOUNT_KEY",),
    "Check the GOOGLE_ variables",
)
AZURE: Final = Cloud(
    "AZURE",
    ("AZURE_STORAGE_ENDPOINT",),
    ("AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_TOKEN", "AZURE_CLIENT_SECRET"),
    "Check the AZURE_ variables",
)
CLOUDS_BY_SCHEME: Final = {"s3://": S3, "gs://": GOOGLE, "az://": AZURE}
SCHEMES: Final = tuple(CLOUDS_BY_SCHEME)

_INSTANCE_ROLE_VARIABLE: Final = "QUORATE_S3_INSTANCE_ROLE"
_S3_SOURCES: Final = (
    ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
)
"""The variables of each source of credentials, in the library's order of preference."""
_GOOGLE_SOURCES: Final = (("GOOGLE_APPLICATION_CREDENTIALS",), ("GOOGLE_SERVICE_ACCOUNT_KEY",))
_AZURE_SOURCES: Final = (
    ("AZURE_STORAGE_ACCOUNT_KEY",),
    ("AZURE_STORAGE_SAS_TOKEN",),
    ("AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET"),
    ("AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_FEDERATED_TOKEN_FILE"),
)
_NODES_ADVICE: Final = "To write a backup, every node must be started with them"


def cloud_of(url: str) -> Cloud:
    return next(cloud for scheme, cloud in CLOUDS_BY_SCHEME.items() if url.startswith(scheme))


def require_credentials(cloud: Cloud, environment: Mapping[str, str]) -> None:
    """Raise `CallerError` unless `environment` has a complete source of credentials, or enables the machine's own."""
    if cloud is S3:
        _require_s3_credentials(environment)
    elif cloud is GOOGLE:
        _require_any(environment, "gs://", _GOOGLE_SOURCES, "QUORATE_GCS_INSTANCE_ROLE")
    elif environment.get("AZURE_STORAGE_ACCOUNT_NAME"):
        _require_any(environment, "az://", _AZURE_SOURCES, "QUORATE_AZURE_MANAGED_IDENTITY")
    else:
        raise CallerError(f"az:// needs AZURE_STORAGE_ACCOUNT_NAME and credentials in the environment. {_NODES_ADVICE}")


def _is_on(environment: Mapping[str, str], name: str) -> bool:
    return environment.get(name, "").lower() in ("true", "1")


def _require_any(environment: Mapping[str, str], scheme: str, sources: tuple[tuple[str, ...], ...], own: str) -> None:
    if not (any(all(map(environment.get, names)) for names in sources) or _is_on(environment, own)):
        choices = "; ".join(map(", ".join, sources))
        raise CallerError(f"{scheme} needs one of these in the environment: {choices}; or {own}=true. {_NODES_ADVICE}")


def _require_s3_credentials(environment: Mapping[str, str]) -> None:
    for names in _S3_SOURCES:
        if all(map(environment.get, names)):
            return
        if any(name in environment for name in names):
            raise CallerError(f"the S3 credentials are incomplete. Set or unset {' and '.join(names)}")
    if not _is_on(environment, _INSTANCE_ROLE_VARIABLE):
        raise CallerError(
            "S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment, the variables of a web identity "
            f"or container role, or {_INSTANCE_ROLE_VARIABLE}=true. {_NODES_ADVICE}"
        )
    if environment.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise CallerError(f"AWS_EC2_METADATA_DISABLED conflicts with {_INSTANCE_ROLE_VARIABLE}. Unset one of them")
