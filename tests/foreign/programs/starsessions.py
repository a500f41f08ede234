"""starsessions: a Starlette site that counts a visitor's views, requested as a browser would."""

from redis.asyncio import Redis
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.responses import PlainTextResponse
from starlette.routing import Route
from starlette.testclient import TestClient
from starsessions import SessionAutoloadMiddleware, SessionMiddleware
from starsessions.stores.redis import RedisStore

PORT = 0


def setup(port):
    global PORT
    PORT = port


async def count(request):
    request.session["views"] = request.session.get("views", 0) + 1
    return PlainTextResponse(str(request.session["views"]))


async def leave(request):
    request.session.clear()
    return PlainTextResponse("bye")


def test_sessions():
    store = RedisStore(connection=Redis.from_url(f"redis://127.0.0.1:{PORT}"))
    app = Starlette(
        routes=[Route("/", count), Route("/leave", leave)],
        middleware=[
            Middleware(SessionMiddleware, store=store, cookie_https_only=False, lifetime=3600),
            Middleware(SessionAutoloadMiddleware),
        ],
    )
    with TestClient(app) as browser:
        assert [browser.get("/").text for _ in range(3)] == ["1", "2", "3"]
        assert browser.get("/leave").text == "bye"
        assert browser.get("/").text == "1"
