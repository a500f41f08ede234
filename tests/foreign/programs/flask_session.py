"""Flask-Session: a site that counts a visitor's views, requested as a browser would."""

import racing
from flask import Flask, session
from flask_session import Session
from redis import Redis

apps = []
"""One site for each node."""


def count():
    session["views"] = session.get("views", 0) + 1
    return str(session["views"])


def leave():
    session.clear()
    return "bye"


def setup(_):
    for port in racing.PORTS:
        app = Flask(__name__)
        app.add_url_rule("/", view_func=count)
        app.add_url_rule("/leave", view_func=leave)
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(f"redis://127.0.0.1:{port}"))
        Session(app)
        apps.append(app)


def test_sessions():
    browser, other = apps[0].test_client(), apps[0].test_client()
    assert [browser.get("/").text for _ in range(3)] == ["1", "2", "3"]
    assert other.get("/").text == "1"
    assert browser.get("/leave").text == "bye"
    assert browser.get("/").text == "1"
    assert other.get("/").text == "2"


def test_visitors_change_sites():
    def visit(port):
        headers = {}
        for turn in range(racing.TURNS):
            response = apps[(port + turn) % len(apps)].test_client(use_cookies=False).get("/", headers=headers)
            assert response.text == str(turn + 1)
            headers = {"Cookie": response.headers["Set-Cookie"].partition(";")[0]}

    racing.at_every_node(visit)
