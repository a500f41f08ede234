"""The dashboard's files are complete, load nothing external, and are served with a strict security policy."""

import re
import subprocess
from importlib.resources import files

import pytest

from quorate.dashboard.assets import Asset, load_assets
from tests.support.project.source_tree import ROOT
from tests.support.protocols.http_session import Session, run

ASSETS = load_assets()
ASSET_NAMES = sorted(name for name in ASSETS if name)
FORBIDDEN_JS_CALLS = (
    "innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "new Function", "srcdoc",
    "setTimeout(\"", "DOMParser", "createContextualFragment", "javascript:",
)  # fmt: skip
SVG_NAMESPACE = "http://www.w3.org/2000/svg"


def asset_text(name: str) -> str:
    return ASSETS[name].body.decode()


@pytest.mark.parametrize("name", ASSET_NAMES)
def test_dashboard_scripts_never_insert_text_as_markup_or_load_external_resources(name: str) -> None:
    text = asset_text(name).removeprefix("/*! https://github.com/leeoniya/uPlot")
    for word in FORBIDDEN_JS_CALLS:
        assert word not in text, word
    assert not re.findall(r"(?:https?:)?//[a-z0-9.-]+\.[a-z]{2,}", text.replace(SVG_NAMESPACE, ""))
    assert not re.findall(r"<[^>]+\s(?:on\w+|style)=", text), "the policy forbids them"
    assert len(text.splitlines()) <= 400


def matches_of_wording(script: str) -> list[str]:
    """Find searches for a phrase, and searches or comparisons in the fields that hold a node's sentences."""
    search = r"\.(?:includes|startsWith|endsWith|indexOf|match|search)\("
    sentence = r"\b(?:message|detail|reason|error|advice|remedy|warning|\w+_because)\??"
    phrase = r"""["`/][^"`/]*[a-z]{2} [a-z]{2}"""
    patterns = (
        search + phrase,
        sentence + search + '["`/]',
        sentence + r' [!=]== "\w',
        rf"\.test\([\w.?]*{sentence}\)",
    )
    return re.findall("|".join(patterns), script)


def test_no_dashboard_script_depends_on_the_wording_of_a_message() -> None:
    for bad in ('text.includes("is still delivering")', 'error.message.startsWith("no")', "/full/.test(error.message)"):
        assert matches_of_wording(bad)
    assert {name: found for name in ASSET_NAMES if (found := matches_of_wording(asset_text(name)))} == {}


@pytest.mark.extended
@pytest.mark.needs("biome")
def test_the_dashboard_scripts_pass_the_formatter_and_the_linter() -> None:
    command = ["biome", "ci", "--error-on-warnings", "--colors=off"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{done.stdout}{done.stderr}Run `make format`."


def test_every_file_that_the_dashboard_references_exists() -> None:
    page = asset_text("index.html")
    named = set(re.findall(r'(?:src|href)="([^"#]+)"', page))
    for name in ASSET_NAMES:
        named |= set(re.findall(r'from "\./([^"]+)"', asset_text(name)))
    assert named | {"index.html"} == set(ASSET_NAMES)
    ids = set(re.findall(r'\bid="([^"]+)"', page))
    for name in ASSET_NAMES:
        if name.endswith(".js"):
            used = set(re.findall(r'byId\("([^"]+)"\)', asset_text(name)))
            assert used <= ids, name


def test_the_chart_library_comes_with_its_licence() -> None:
    assert "MIT License" in files("quorate.dashboard").joinpath("static/uplot.LICENSE.txt").read_text(encoding="utf-8")


def test_every_dashboard_form_field_has_a_label() -> None:
    page = asset_text("index.html")
    for field in re.findall(r"<(?:input|textarea|select)\b[^>]*>", page):
        assert re.search(r"<label[^>]*>[^<]*" + re.escape(field), page), field


def test_dashboard_files_are_served_with_a_strict_content_security_policy() -> None:
    async def story(http: Session) -> None:
        for name, asset in ASSETS.items():
            reply = await http.get(f"/ui/{name}")
            assert (reply.status, reply.body) == (200, asset.body)
            assert reply.headers["Content-Type"] == asset.content_type
            policy = dict(part.strip().split(" ", 1) for part in reply.headers["Content-Security-Policy"].split(";"))
            assert policy["default-src"] == policy["base-uri"] == policy["frame-ancestors"] == "'none'"
            assert policy["script-src"] == policy["style-src"] == policy["connect-src"] == "'self'"
            assert reply.headers["X-Content-Type-Options"] == "nosniff"
            again = await http.get(f"/ui/{name}", If_None_Match=f'"other", W/{asset.etag}')
            assert (again.status, again.body) == (304, b"")
            assert again.headers["ETag"] == asset.etag

    run(story, assets=ASSETS)


@pytest.mark.parametrize(
    "path",
    ["/ui/none.js", "/ui/..", "/ui/%2e%2e%2fassets.py", "/ui/../assets.py", "/ui/__init__.py", "/ui/%00", "/ui/%ff"],
)
def test_files_outside_the_dashboard_are_not_served(path: str) -> None:
    async def story(http: Session) -> None:
        assert (await http.get(path)).status in (400, 404)

    run(story, assets={"": Asset(b"page", "text/html", '"1"')})


@pytest.mark.parametrize("path", ["/", "/ui"])
def test_common_urls_lead_to_the_dashboard(path: str) -> None:
    async def story(http: Session) -> None:
        reply = await http.get(path)
        assert (reply.status, reply.headers["Location"]) == (308, "/ui/")

    run(story, assets=ASSETS)


def test_the_dashboard_requires_the_password_and_a_known_host_name() -> None:
    async def story(http: Session) -> None:
        assert (await http.get("/ui/")).status == 401
        assert (await http.get("/ui/", Host="elsewhere.example")).status == 421

    run(story, assets=ASSETS, password="secret")
