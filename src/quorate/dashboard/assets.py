"""The files of the dashboard, read once from the package.

They are served unchanged, with no build step and no external resources. They are in one flat folder and are looked up
by name, so a request never becomes a file path. Only the declarations of bucket properties are generated.
"""

from importlib.resources import files

import msgspec
from xxhash import xxh3_64_hexdigest

from quorate.dynamo.ring.buckets import PROPERTIES

CONTENT_TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}


class Asset(msgspec.Struct, frozen=True):
    body: bytes
    content_type: str
    etag: str
    """The entity tag, including its quotes. It changes with the content."""


def load_assets() -> dict[str, Asset]:
    """Return all files by name. The page itself is also listed under the empty name."""
    folder = files("quorate.dashboard").joinpath("static")
    bodies = {file.name: file.read_bytes() for file in folder.iterdir() if file.is_file()}
    bodies["bucket-properties.js"] = b"export const PROPERTIES = %b;\n" % msgspec.json.encode(PROPERTIES)
    found: dict[str, Asset] = {}
    for name, body in bodies.items():
        content_type = CONTENT_TYPES.get(name.rpartition(".")[2])
        if content_type is not None:
            found[name] = Asset(body, content_type, f'"{xxh3_64_hexdigest(body)}"')
    found[""] = found["index.html"]
    return found
