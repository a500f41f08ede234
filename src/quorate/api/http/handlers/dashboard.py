"""Serves the dashboard's files under /ui/.

The page may load only what this node serves, and may not be framed. So even if stored text were ever taken for markup,
it could neither run nor send data elsewhere.

The files are plain HTML, CSS and ES modules without a build step, so the page works offline and the repository holds
exactly what runs. It polls the public HTTP API once a second while it is visible.
"""

from aiohttp import web

from quorate.api.http.call import Call
from quorate.api.http.problems import Problem

_ASSET_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-cache",
}


async def redirect(call: Call) -> web.StreamResponse:
    """Redirect `/` and `/ui` to the dashboard."""
    return web.Response(status=308, text="see /ui/\n", headers={"Location": "/ui/", "Cache-Control": "no-cache"})


async def get_asset(call: Call) -> web.StreamResponse:
    asset = call.server.assets.get(call.path.get("file", ""))
    if asset is None:
        raise Problem("not-found", "the dashboard has no such file. Open /ui/")
    headers = {**_ASSET_HEADERS, "ETag": asset.etag}
    known = call.request.headers.get("If-None-Match", "").split(",")
    if asset.etag in [tag.strip().removeprefix("W/") for tag in known]:
        return web.Response(status=304, headers=headers)
    return web.Response(body=asset.body, headers={**headers, "Content-Type": asset.content_type})
