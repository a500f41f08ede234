"""The transcripts in the design notes show what the nodes do, and the tests that packages name exist."""

import re
from pathlib import Path

import pytest

from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.quorum.messages import Write
from tests.transcripts.pages import INTERNALS, PAGES, record, transcripts_in
from tests.transcripts.scene import Scene

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("page", "name"), [pytest.param(page, name, id=name) for page in PAGES for name in transcripts_in(page)]
)
def test_a_transcript_shows_what_the_nodes_do(page: Path, name: str) -> None:
    assert record(page, name) == transcripts_in(page)[name], "run `make docs`, and check the text above the transcript"


def test_every_section_of_the_paper_links_to_a_transcript_of_its_own() -> None:
    text = (INTERNALS / "paper.md").read_text(encoding="utf-8")
    sections = re.findall(r"^\| \[?\d", text, re.MULTILINE)
    links = set(re.findall(r"paper-transcripts\.md#[\w-]+", text))
    assert len(sections) == len(links) == len(transcripts_in(INTERNALS / "paper-transcripts.md")) > 0


def test_background_messages_do_not_change_a_transcript() -> None:
    quiet = Scene()
    busy = Scene(anti_entropy=True)
    for scene in (quiet, busy):
        scene.show(Write)
    for number in range(100):
        busy.cluster.transmit(1, 2, Probe(number))
    for scene in (quiet, busy):
        scene.put(1, "milk")
        scene.run(15_000)
    assert quiet.text() == busy.text() != ""


def test_the_guarantee_tests_that_packages_name_exist() -> None:
    texts = [file.read_text(encoding="utf-8") for file in (ROOT / "src" / "quorate").rglob("__init__.py")]
    named = {name for text in texts for name in re.findall(r"`(tests/guarantees/[^`]*)`", text)}
    assert named
    assert {name for name in named if not (ROOT / name).exists()} == set()
