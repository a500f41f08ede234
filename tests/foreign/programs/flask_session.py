"""Flask-Session: a site that counts a visitor's views, requested as a browser would."""

from flask import Flask, session
from flask_session import Session
from redis import Redis

app = Flask(__name__)


@app.route("/")
def count():
    session["views"] = session.get("views", 0) + 1
    return str(session["views"])


@app.route("/leave")
def leave():
    session.clear()
    return "bye"


def setup(port):
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(f"redis://127.0.0.1:{port}"))
    Session(app)


def test_sessions():
    browser, other = app.test_client(), app.test_client()
    assert [browser.get("/").text for _ in range(3)] == ["1", "2", "3"]
    assert other.get("/").text == "1"
    assert browser.get("/leave").text == "bye"
    assert browser.get("/").text == "1"
    assert other.get("/").text == "2"
