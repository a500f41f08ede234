"""Selects the settings that must be equal on all hosts, because a client may reach any of them."""

from typing import Final

from quorate.metadata.client_settings import ClientSettings
from quorate.server.configuration import NodeConfiguration

_VALUES: Final = (
    "tls_optional",
    "tls_auth_clients_user",
    "sentinel_name",
    "value_bytes_max",
    "transaction_keys_max",
    "transaction_bytes_max",
)
_FILES: Final = ("tls_certificate", "tls_client_ca")
"""Hosts may have different files, so it only matters whether these are set."""


def client_settings(configuration: NodeConfiguration, password: str, is_cluster_as_redis: bool) -> ClientSettings:
    """If the cluster stores `as_redis` for all its nodes, a node's own value is left out, because it has no effect."""
    names = _VALUES if is_cluster_as_redis else (*_VALUES, "as_redis")
    return {
        "password": password,
        **{name: str(bool(getattr(configuration, name))) for name in _FILES},
        **{name: str(getattr(configuration, name)) for name in names},
    }
