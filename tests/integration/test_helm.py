"""The Helm chart: Helm accepts it, and real nodes run with its commands and settings, on loopback."""

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.integration.pods import POD_COUNT, Pods
from tests.integration.s3_server import S3Server
from tests.support.processes.cluster import EVENT_TIMEOUT_S
from tests.support.processes.settled import eventually
from tests.unit.repository.manifests import (
    ALL_FEATURES,
    CHART_FOLDER,
    SECRETS,
    Container,
    Manifests,
    configuration_from_arguments,
    run_helm,
)
from tools import kubernetes

pytestmark = [pytest.mark.integration, pytest.mark.needs("helm")]


def render_chart(secrets: Any = SECRETS, **values: Any) -> Manifests:
    done = run_helm("template", "quorate", **values)
    assert done.returncode == 0, done.stderr
    return Manifests(done.stdout, secrets)


@pytest.mark.parametrize("values", [{}, ALL_FEATURES], ids=["defaults", "all features"])
def test_helm_lint_finds_no_problem(values: dict[str, Any]) -> None:
    done = run_helm("lint", "--strict", **values)
    assert done.returncode == 0, done.stdout


def test_the_plain_manifests_match_the_charts_output() -> None:
    assert (CHART_FOLDER.parent / "kubernetes.yaml").read_text() == kubernetes.manifests(), (
        "run python -m tools.kubernetes"
    )


@pytest.mark.parametrize(
    "values",
    [{"replicas": 2}, {"backup": {"url": "/backups"}}, {"users": [{"name": "ann"}]}, {"extraArgs": ["--spare"]}],
)
def test_chart_values_that_cannot_work_are_refused(values: dict[str, Any]) -> None:
    assert next(iter(values)).rstrip("s") in run_helm("template", "quorate", **values).stderr


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"replica": 5}, "replica"),
        ({"asRedis": "false"}, "asRedis"),
        ({"conflicts": "lwww"}, "conflicts"),
        ({"storage": {"size": "20GB"}}, "size"),
        ({"backup": {"kep": 3}}, "kep"),
        ({"users": [{"name": "ann", "secret": "ann", "write": "carts"}]}, "write"),
        ({"settings": {"spare": True}}, "spare"),
        ({"settings": {"log_levl": "debug"}}, "log_levl"),
        ({"settings": {"cache_bytes_max": "1Gi"}}, "cache_bytes_max"),
        ({"settings": {"transfer_percent": 500}}, "transfer_percent"),
        ({"settings": {"password": "in the clear"}}, "password"),
    ],
)
def test_the_chart_schema_names_a_mistyped_value(values: dict[str, Any], named: str) -> None:
    done = run_helm("template", "quorate", **values)
    assert done.returncode and named in done.stderr


def test_chart_settings_reach_the_node_and_restart_its_pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = ALL_FEATURES["settings"] | {
        "workers": "auto",
        "log_format": "text",
        "sentinel_name": 'a"b',
        "value_bytes_max": 1 << 24,
    }
    manifests = render_chart(settings=settings)
    found = configuration_from_arguments(manifests.node(0).with_settings_in(tmp_path / "quorate.toml"), monkeypatch)
    hosts = {*settings.pop("http_hosts"), "quorate-client", "quorate-client.shop.svc.cluster.local"}
    assert hosts <= set(found.http_hosts)
    assert {name: getattr(found, name) for name in settings} == settings
    assert manifests.node_template["metadata"] != render_chart().node_template["metadata"]


def test_the_chart_renders_the_same_manifests_if_values_added_in_newer_charts_are_missing() -> None:
    """`helm upgrade --reuse-values` does not add the new chart's defaults."""
    newer = ("settings", "singleMachine", "plainRollout", "serviceAccountName", "extraEnv", "extraVolumes")
    assert render_chart(**dict.fromkeys(newer), extraVolumeMounts=None).objects == render_chart().objects


def test_the_chart_allows_clear_text_only_inside_kubernetes_unless_asked() -> None:
    def is_clear(**values: Any) -> bool:
        node = render_chart(**values).node(0)
        assert "clear" not in node.settings + " ".join(node.arguments), "a pod of the last release would refuse that"
        return "QUORATE_ALLOW_CLEAR_TEXT" in node.environment

    assert is_clear()
    assert not is_clear(serviceType="LoadBalancer", tls={"secret": "tls"})
    assert is_clear(serviceType="LoadBalancer", tls={"allowExternalClearText": True})
    for kind in ("NodePort", "LoadBalancer"):
        assert "tls.secret" in run_helm("template", "quorate", serviceType=kind).stderr


def test_the_as_redis_chart_value_sets_the_command_line_flag() -> None:
    assert ["--as-redis" in run_helm("template", "quorate", asRedis=on).stdout for on in (True, False)] == [True, False]


def test_scaling_restarts_no_pod_and_clients_reach_only_ready_nodes() -> None:
    three, five = render_chart(**ALL_FEATURES), render_chart(**ALL_FEATURES, replicas=5)
    assert three.node_template == five.node_template
    service = three.objects["Service", "quorate-client"]["spec"]
    assert service["selector"] == three.node_template["metadata"]["labels"]
    assert not service.get("publishNotReadyAddresses")


def test_only_the_nodes_user_and_group_can_read_the_tls_key() -> None:
    pod = render_chart(**ALL_FEATURES).objects["StatefulSet", "quorate"]["spec"]["template"]["spec"]
    (volume,) = [one for one in pod["volumes"] if one["name"] == "tls"]
    assert volume["secret"]["defaultMode"] == 0o440
    assert pod["securityContext"]["fsGroup"] == pod["securityContext"]["runAsGroup"]


def test_only_the_backup_job_gets_the_backup_key() -> None:
    chart = render_chart(**ALL_FEATURES | {"backup": ALL_FEATURES["backup"] | {"keySecret": "our-key"}})
    assert [kind for (kind, _), one in chart.objects.items() if "our-key" in json.dumps(one)] == ["CronJob"]
    pod = chart.objects["CronJob", "quorate-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    secret = {"secretName": "our-key", "defaultMode": 0o440}
    (volume,) = [one["name"] for one in pod["volumes"] if one.get("secret") == secret]
    (folder,) = [one["mountPath"] for one in container["volumeMounts"] if one["name"] == volume]
    assert f"--key-file={folder}/backup.key" in container["args"]


@pytest.fixture
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    server = S3Server(tmp_path_factory.mktemp("s3"))
    try:
        server.start()
        yield server
    finally:
        server.kill()


@pytest.mark.needs("weed")
def test_a_cluster_with_all_features_starts_backs_up_and_scales(s3: S3Server, tmp_path: Path) -> None:
    secrets = {**SECRETS, "s3": s3.environment, "shop": {"password": "shop's " * 4}, "ann": {"password": "ann's " * 4}}
    three, five = render_chart(secrets, **ALL_FEATURES), render_chart(secrets, **ALL_FEATURES, replicas=POD_COUNT)
    with ExitStack() as stack:
        pods = Pods(tmp_path, stack)

        def output(container: Container, *arguments: str) -> bytes:
            done = pods.run(container, *arguments)
            assert done.returncode == 0, (done.stdout, done.stderr)
            return done.stdout

        def wait_for(probe: str, *ordinals: int) -> None:
            eventually(
                f"pods {ordinals} pass {probe}",
                lambda: all(pods.passes(five.node_template, one, probe) for one in ordinals),
            )

        shell = three.node(0)
        for ordinal in range(3):
            pods.start(three.node(ordinal), ordinal)
        wait_for("readinessProbe", 0, 1, 2)
        for name in ("quorate-user-0", "quorate-user-1", "quorate-user-0"):  # Each upgrade runs the jobs again.
            output(three.job("Job", name))
        shop = ("--user", "shop", "--password", secrets["shop"]["password"])
        output(shell, "put", "carts", "alice", "milk", *shop)
        assert pods.run(shell, "put", "prices", "milk", "1", *shop).returncode != 0
        output(three.job("CronJob", "quorate-backup"))
        output(shell, "backup", "verify", ALL_FEATURES["backup"]["url"])
        output(shell, "restore", ALL_FEATURES["backup"]["url"], "--id=latest", "--bucket=carts", "--as=restored")
        output(shell, "restore", ALL_FEATURES["backup"]["url"], "--to=latest", "--bucket=carts", "--as=latest")
        assert output(shell, "get", "restored", "alice") == b"milk"

        added = [pods.start(five.node(ordinal), ordinal) for ordinal in (3, 4)]
        wait_for("startupProbe", 3, 4)
        assert not pods.passes(five.node_template, 3, "readinessProbe")
        eventually("both are waiting", lambda: all(b"quorate-%d" % one in output(shell, "members") for one in (3, 4)))
        output(shell, "join", "quorate-3", "quorate-4", "--yes")
        wait_for("readinessProbe", 3, 4)
        members = json.loads(output(shell, "ring", "--json"))["members"]
        assert {one["name"]: one["zone"] for one in members} == {
            f"quorate-{i}": f"zone-{i % 3}" for i in range(POD_COUNT)
        }
        output(shell, "leave", "quorate-3", "quorate-4", "--yes")
        assert [process.wait(EVENT_TIMEOUT_S) for process in added] == [0, 0]
        assert output(shell, "get", "carts", "alice") == b"milk"


def test_argo_cd_starts_the_rollout_job_without_waiting_for_ready_pods() -> None:
    """Argo CD waits for all objects of a phase and wave to be healthy before it begins the next."""
    objects = render_chart(**ALL_FEATURES).objects

    def stage(kind: str, name: str) -> tuple[str, int]:
        notes = objects[kind, name]["metadata"].get("annotations", {})
        wave = notes.get("argocd.argoproj.io/sync-wave", notes.get("helm.sh/hook-weight", 0))
        return notes["argocd.argoproj.io/hook"] if "helm.sh/hook" in notes else "Sync", int(wave)

    for kind in ("Job", "ServiceAccount", "Role", "RoleBinding"):
        assert stage(kind, "quorate-rollout-before") == ("PreSync", 0)
        assert stage(kind, "quorate-rollout-after") == stage("StatefulSet", "quorate")
    assert stage("Job", "quorate-user-0") == ("PostSync", 0)
