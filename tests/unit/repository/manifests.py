"""Works out the command and environment that Kubernetes would give a container of the Helm chart."""

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest
import yaml

from quorate.cli.nodes.start import configuration_of, start_command
from quorate.server.configuration import NodeConfiguration

CHART_FOLDER: Final = Path(__file__).parents[3] / "deploy" / "helm"
NAMESPACE: Final = "shop"
SECRETS: Final = {"quorate": {"QUORATE_SECRET": "f" * 32, "QUORATE_PASSWORD": "password"}}
ALL_FEATURES: Final = {
    "zones": True,
    "conflicts": "lww",
    "storage": {"className": "fast"},
    "tls": {"secret": "tls"},
    "users": [{"name": "shop", "secret": "shop", "write": ["carts"]}, {"name": "ann", "secret": "ann", "admin": True}],
    "backup": {"history": True, "url": "s3://backups/chart", "secret": "s3"},
    "podMonitor": {"secret": "prometheus"},
    "settings": {"partitions": 16, "cache_bytes_max": 1 << 25, "transfer_percent": 50, "http_hosts": ["a.example"]},
    "extraArgs": ["--grace=3600"],
    "extraEnv": [{"name": "TMPDIR", "value": "/tmp"}],
    "extraVolumes": [{"name": "more", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    "serviceAccountName": "s3-role",
}


def run_helm(*arguments: str, **values: Any) -> subprocess.CompletedProcess[str]:
    command = ["helm", *arguments, str(CHART_FOLDER), f"--namespace={NAMESPACE}", "--values=-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)


def configuration_from_arguments(arguments: list[str], monkeypatch: pytest.MonkeyPatch) -> NodeConfiguration:
    """Return the configuration that `quorate start` would use with these arguments."""
    monkeypatch.setenv("QUORATE_SECRET", "f" * 32)
    monkeypatch.setenv("QUORATE_PASSWORD", "password")
    assert arguments[0] == "start"
    flags: dict[str, Any] = start_command.make_context("start", arguments[1:]).params
    for hidden in ("attached", "supervised", "host_link", "added", "as_json"):
        flags.pop(hidden)
    return configuration_of(flags.pop("config"), flags)


class Container(NamedTuple):
    arguments: list[str]
    environment: dict[str, str]
    settings: str
    """The text of the nodes' configuration file."""

    def with_settings_in(self, file: Path) -> list[str]:
        """Write the configuration file, and return the arguments with its path."""
        file.write_text(self.settings)
        return [one.replace("/etc/quorate/quorate.toml", str(file)) for one in self.arguments]


class Manifests:
    def __init__(self, text: str, secrets: Mapping[str, Mapping[str, str]] = SECRETS) -> None:
        self.objects = {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text) if one}
        """Maps (kind, name) to each Kubernetes object."""
        self._secrets = secrets

    @property
    def node_template(self) -> Any:
        return self.objects["StatefulSet", "quorate"]["spec"]["template"]

    def node(self, ordinal: int) -> Container:
        return self.container(self.node_template, f"quorate-{ordinal}", f"zone-{ordinal % 3}")

    def job(self, kind: str, name: str) -> Container:
        spec = self.objects[kind, name]["spec"]
        return self.container(spec.get("jobTemplate", {"spec": spec})["spec"]["template"], name, "")

    def container(self, template: Any, pod: str, zone: str) -> Container:
        (container,) = template["spec"]["containers"]
        fields = {"name": pod, "namespace": NAMESPACE, "labels['topology.kubernetes.io/zone']": zone}
        found: dict[str, str] = {}

        def expanded(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], text)

        for source in container.get("envFrom", []):
            found |= self._secrets[source["secretRef"]["name"]]
        for variable in container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    value = fields[path.removeprefix("metadata.")]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self._secrets[name][key]
                case {"configMapKeyRef": {"name": name, "key": key}}:
                    value = self.objects["ConfigMap", name]["data"][key]
                case _:
                    value = expanded(variable["value"])
            found[variable["name"]] = value
        settings = self.objects.get(("ConfigMap", "quorate"), {"data": {}})["data"].get("quorate.toml", "")
        return Container(list(map(expanded, container["args"])), found, settings)
