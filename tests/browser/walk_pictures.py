"""Takes the pictures of docs/start/how-it-works.md: `python -m tests.browser.walk_pictures [FOLDER]`.

They go to docs/images. With a folder, it instead saves every step there, wide and narrow, light and dark.
"""

import io
import itertools
import sys
import tempfile
from pathlib import Path

from PIL import Image

from quorate.base.limits import PARTITIONS_DEFAULT
from tests.browser.browser import Page, open_browser
from tests.browser.guided_walk import has_next_step, take_step
from tests.integration.running_up import UpProcess
from tests.support.project.documents import DOCS

NODES = 4
"""The smallest cluster in which a key has a fallback."""
WIDTH = 1_180
PICTURES_BY_STEP = {1: "stored", 4: "split", 5: "siblings", 6: "merged"}
ANIMATED_STEPS = 6
FRAME_MS = 4_000


def picture_of(page: Page, selector: str) -> Image.Image:
    return Image.open(io.BytesIO(page.all(selector)[0].screenshot_as_png)).convert("RGB")


def with_palette(picture: Image.Image) -> Image.Image:
    """Reduce the picture to 256 colours, which makes its file much smaller."""
    return picture.quantize(method=Image.Quantize.MAXCOVERAGE, kmeans=2, dither=Image.Dither.NONE)


def take_for_manual(page: Page) -> None:
    frames = []
    for step in range(1, ANIMATED_STEPS + 1):
        take_step(page)
        page.driver.execute_script("document.activeElement.blur()")
        frames.append(picture_of(page, "#walk"))
        if step in PICTURES_BY_STEP:
            picture = with_palette(picture_of(page, "#walk-copies" if step > 1 else "#walk"))
            picture.save(DOCS / "images" / f"walk-{PICTURES_BY_STEP[step]}.png", optimize=True)
        if step == 4:
            page.show("cluster")
            page.until(lambda: page.all('#matrix [data-link="cut"]'), "the matrix shows the cut")
            with_palette(picture_of(page, "#matrix")).save(DOCS / "images" / "walk-network.png", optimize=True)
            page.show("overview")
    size = (frames[0].width, max(frame.height for frame in frames))
    canvases = [Image.new("RGB", size, "white") for _ in frames]
    for canvas, frame in zip(canvases, frames, strict=True):
        canvas.paste(frame)
    first, *others = map(with_palette, canvases)
    first.save(DOCS / "images" / "walk.gif", save_all=True, append_images=others, duration=FRAME_MS, loop=0)


def take_for_review(page: Page, folder: Path) -> None:
    for step in itertools.count():
        for width, height, scheme in ((390, 1_300, "dark"), (1_440, 900, "dark"), (1_440, 900, "light")):
            page.resize(width, height, scheme)
            page.driver.save_screenshot(str(folder / f"walk-{step}-{width}-{scheme}.png"))
        if not has_next_step(page):
            return
        take_step(page)


def main() -> int:
    with tempfile.TemporaryDirectory() as scratch, open_browser(Path(scratch) / "profile") as driver:
        options = ("--nodes", str(NODES), "--partitions", str(PARTITIONS_DEFAULT))
        with UpProcess(Path(scratch) / "data", None, *options) as up:  # The pictures show the default ports.
            up.wait_for("ready")
            page = Page(driver, "http://127.0.0.1:7501")
            driver.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
            page.resize(WIDTH, 1_000)
            page.open()
            page.until(lambda: page.all("#local li"), "the nodes are listed")
            if sys.argv[1:]:
                take_for_review(page, Path(sys.argv[1]))
            else:
                take_for_manual(page)
    return 0


if __name__ == "__main__":
    sys.exit(main())
