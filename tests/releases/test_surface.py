"""A program that follows the previous release's manual keeps working, because the interfaces shown there still exist.

`surface_probe.py` lists the *facts* (names, signatures and reply shapes) of that release, and of this checkout. New
facts are allowed, and so are changes to names that the manual never showed. If one of these tests fails, keep the old
form. If users gain from the change, give its upgrade step in the changelog, and add it to `ANNOUNCED_CHANGES`.
"""

import json
import re
import subprocess
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from quorate_testing.bench.recorded import percentiles_ms
from quorate_testing.bench.results import read_results
from tests.releases import surface_probe
from tests.releases.deployment import ENVIRONMENT
from tests.releases.installed import CURRENT, PREVIOUS, ROOT, Release, git
from tests.releases.surface_probe import EMPTY_SHAPE, PRESENT, json_shape
from tests.support.processes.cluster import EVENT_TIMEOUT_S, free_base_port
from tests.support.processes.patience import make_patient

pytestmark = pytest.mark.integration
Facts = dict[str, Any]
PASSWORD = "a password for old programs"


ANNOUNCED_CHANGES = [
    r"(await|call) / type\((context := )?bucket\.(put|delete)\(.*",  # The context is a subclass of `str`.
]
"""Patterns for the names of the facts whose change the changelog announces. Empty this after a release."""
SELF_DESCRIBING_KINDS = ("openapi", "exit code")
"""Kinds of fact that count as documented, whatever their names."""
PROBE_WORDS = {"required", "default", "coroutine", "environment", "labels", "body", "json"}
"""Steps in the names of facts that the probe adds itself."""


class Nodes(NamedTuple):
    """A running cluster."""

    port: int
    """The base port of `quorate up`."""
    ready: dict[str, Any]
    """The `ready` event that `quorate up` printed."""


@contextmanager
def running_cluster(release: Release, folder: Path, password: str | None = None) -> Iterator[Nodes]:
    port = free_base_port()
    command = [release.bin / "quorate", "up", "--json", "--partitions", "16", "--port", str(port), "--data", folder]
    command += ["--password", password] if password else []
    log = folder.with_suffix(".log")
    with (
        log.open("wb") as errors,
        subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=errors) as up,
    ):
        try:
            assert up.stdout is not None
            ready = next((event for event in map(json.loads, up.stdout) if event["event"] == "ready"), None)
            assert ready is not None, f"the cluster of {release} did not start: {log.read_text()}"
            make_patient((port + number for number in (1, 2, 3)), password)
            yield Nodes(port, ready)
        finally:
            up.terminate()
            up.communicate(timeout=EVENT_TIMEOUT_S)


def run_probe(release: Release, *arguments: object, **environment: str) -> Facts:
    # Run the pure Python sources, because compiled functions have no signatures. -P keeps the tests' own modules out of
    # the path.
    command = [release.bin / "python", "-P", surface_probe.__file__, *map(str, arguments)]
    environment = {**ENVIRONMENT, "QUORATE_PURE": "1", **environment}
    return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)


def packaging_facts(release: Release) -> Facts:
    """Return the release's extras and scripts. They come from pyproject.toml, because installed metadata may be
    stale."""
    text = git("show", f"{release.commit}:pyproject.toml") if release.commit else (ROOT / "pyproject.toml").read_bytes()
    project = tomllib.loads(text.decode())["project"]
    extras = {f"extra / {name}": PRESENT for name in project["optional-dependencies"]}
    return extras | {f"script / {name}": PRESENT for name in project["scripts"]}


def all_release_facts(release: Release, nodes: Nodes) -> Facts:
    """Return all facts of `release`. `nodes` must run that same release."""
    return {
        **packaging_facts(release),
        **run_probe(release, "declared"),
        **run_probe(release, "programs", nodes.port + 1, "probe"),
        **run_probe(release, "served", nodes.port + 1, nodes.port + 101),
        **dict(surface_probe.prefix_facts("event / ready", json_shape(nodes.ready))),
    }


def broken_facts(old: Facts, new: Facts) -> dict[str, str]:
    """The facts that no longer hold, with how they have changed. Facts nested under such a fact are left out."""
    found = {}
    skipped: tuple[str, ...] = ()
    for name, was in sorted(old.items()):
        now = new.get(name, "gone")
        requires_less = isinstance(now, list) and isinstance(was, list) and set(now) <= set(was)
        if now == was or requires_less or name.startswith(skipped):
            continue
        skipped += (f"{name} / ",)
        if now == "gone" or EMPTY_SHAPE not in (was, now):
            found[name] = f"{was} -> {now}"
    return found


def words_of_manual(release: Release) -> set[str]:
    """Return every name that the release's README and pages for users contain."""
    pages = [page for page in (release.source / "docs").rglob("*.md") if page.parent.name != "internals"]
    text = "\n".join(page.read_text() for page in [release.source / "README.md", *pages])
    return {*re.findall(r"\w+", text), *re.findall(r"[\w-]+", text)}


def is_documented(fact: str, words: set[str]) -> bool:
    """True if each identifier on the fact's path is among `words`. Other steps, such as requests, always count."""
    kind, *steps = fact.split(" / ")
    names = [step.rpartition(".")[2] for step in steps if re.fullmatch(r"[\w.-]+", step)]
    return kind in SELF_DESCRIBING_KINDS or all(
        name in words or name in PROBE_WORDS or name.startswith("__") or name.isdigit() for name in names
    )


def format_unannounced_changes(found: dict[str, str]) -> str:
    words = words_of_manual(PREVIOUS)
    return "\n".join(
        f"{name}: {change}"
        for name, change in found.items()
        if is_documented(name, words) and not any(re.fullmatch(one, name) for one in ANNOUNCED_CHANGES)
    )


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with running_cluster(CURRENT, tmp_path_factory.mktemp("current") / "data") as started:
        yield started


@pytest.fixture(scope="module")
def nodes_with_password(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with running_cluster(CURRENT, tmp_path_factory.mktemp("password") / "data", PASSWORD) as started:
        yield started


@pytest.fixture(scope="session")
def surface_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[Release], Facts]:
    @cache
    def of(release: Release) -> Facts:
        with running_cluster(release, tmp_path_factory.mktemp(str(release)) / "data") as own:
            return all_release_facts(release, own)

    return of


def test_this_version_keeps_every_documented_interface(surface_of: Callable[[Release], Facts]) -> None:
    old = surface_of(PREVIOUS)
    kinds = {name.partition(" / ")[0] for name in old}
    assert kinds >= {"python", "command", "setting", "extra", "resp", "http", "openapi", "metric", "run", "await"}
    assert old["await / bucket.update('k', lambda value: value + 1, merge=max)"] == "3", "the probe's programs work"
    problems = format_unannounced_changes(broken_facts(old, surface_of(CURRENT)))
    assert not problems, problems


@pytest.mark.parametrize("password", ["", pytest.param(PASSWORD, marks=pytest.mark.slow)], ids=["open", "password"])
def test_old_programs_work_against_new_nodes(
    password: str, surface_of: Callable[[Release], Facts], request: pytest.FixtureRequest
) -> None:
    old = {name: value for name, value in surface_of(PREVIOUS).items() if name.startswith(("run", "call", "await"))}
    port = request.getfixturevalue("nodes_with_password" if password else "nodes").port
    environment = {"QUORATE_PASSWORD": password} if password else {}
    new = run_probe(PREVIOUS, "programs", port + 1, f"probe-{PREVIOUS}", **environment)
    problems = format_unannounced_changes(broken_facts(old, new))
    assert not problems, problems


@pytest.mark.slow
def test_bench_result_files_are_compatible_between_releases(nodes: Nodes, tmp_path: Path) -> None:
    def bench(version: Release, *words: str) -> list[bytes]:
        command = [version.bin / "quorate", "bench", *words, "--json"]
        return subprocess.check_output(command, env=ENVIRONMENT, cwd=tmp_path).splitlines()

    where = ["--node", f"127.0.0.1:{nodes.port + 1}", *surface_probe.SHORT_BENCH_OPTIONS.split()]
    bench(PREVIOUS, "--workload", "f", "--output", "old.json", *where)
    (line,) = bench(CURRENT, "--workload", "f", "--phases", "run", "--output", "new.json", *where)
    assert json.loads(line)["errors"] == {}, "it finds the keys and records that the release has loaded"
    theirs, ours = (bench(version, "compare", "old.json", "new.json") for version in (PREVIOUS, CURRENT))
    assert list(map(json.loads, ours)) == list(map(json.loads, theirs))
    for phase in read_results(tmp_path / "old.json").phases:
        assert percentiles_ms(phase.latencies_us(), [100])[0] >= phase.report.p999_ms > 0
        assert phase.latencies_us().total() == sum(kind.count for kind in phase.report.operations.values())


def test_the_interface_comparison_flags_changes_but_not_additions() -> None:
    def facts(function: Callable[..., Any]) -> Facts:
        return dict(surface_probe.signature_facts(function))

    old = facts(lambda key, r=2: None)
    assert not broken_facts(old, facts(lambda key=None, r=2, codec=None, *, strict=False: None))
    assert set(broken_facts(old, facts(lambda key, reads=2: None))) == {"r", "position 1"}
    assert set(broken_facts(old, facts(lambda key, codec=None, r=2: None))) == {"position 1"}
    assert set(broken_facts(old, facts(lambda key, r=1: None))) == {"r / default"}
    assert set(broken_facts(old, facts(lambda key, r=2, *, codec: None))) == {"required"}
    document = dict(surface_probe.prefix_facts("json", json_shape({"size": 1, "plan": None, "nodes": [{"name": "a"}]})))
    changed = dict(
        surface_probe.prefix_facts("json", json_shape({"size": "1", "plan": {"a": 1}, "nodes": [{"id": "a"}]}))
    )
    assert set(broken_facts(document, changed)) == {"json / size", "json / nodes / * / name"}


def test_only_the_names_in_the_manual_are_promised() -> None:
    words = words_of_manual(PREVIOUS)
    promised = ["python / quorate.Bucket / get / r / default", "python / quorate.aio.Map / __len__", "resp / GET r:k"]
    promised += [
        "command / quorate / level / raise / --yes",
        "setting / client_listen",
        "metric / quorate_ring_version",
    ]
    assert all(is_documented(fact, words) for fact in promised)
    assert not is_documented("resp / KV.STATUS / unready_trees", words)
