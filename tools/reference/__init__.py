"""Generates the reference pages, and parts of deploy/, from the code: `make docs`."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from tools.reference import (
    bucket_properties,
    chart_schema,
    cli,
    configuration,
    grafana,
    http_calls,
    kv_commands,
    limits,
    metrics,
    python_api,
    redis_commands,
)

ROOT: Final = Path(__file__).parents[2]
FILES: Final[dict[str, Callable[[], str]]] = {
    "docs/reference/redis-commands.md": redis_commands.page,
    "docs/reference/kv-commands.md": kv_commands.page,
    "docs/reference/http.md": http_calls.page,
    "docs/reference/python.md": python_api.page,
    "docs/reference/cli.md": cli.page,
    "docs/reference/configuration.md": configuration.page,
    "docs/reference/metrics.md": metrics.page,
    "docs/reference/limits.md": limits.page,
    "docs/reference/bucket-properties.md": bucket_properties.page,
    "deploy/quorate.toml": configuration.sample,
    "deploy/helm/values.schema.json": chart_schema.text,
    "deploy/grafana.json": grafana.text,
}
"""Each generated file, and the function that returns its text."""
