"""Django's cache-backed sessions: a site that counts a visitor's views, requested as a browser would."""

import django
from django.conf import settings
from django.core.management import call_command
from django.http import HttpResponse
from django.test import Client
from django.test.utils import override_settings
from django.urls import path


def count(request):
    request.session["views"] = request.session.get("views", 0) + 1
    return HttpResponse(str(request.session["views"]))


def leave(request):
    request.session.flush()
    return HttpResponse("bye")


urlpatterns = [path("", count), path("leave", leave)]


def setup(port):
    location = f"redis://127.0.0.1:{port}"
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": location}},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=["django.contrib.sessions"],
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="secret",
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    )
    django.setup()


def test_cache():
    _browse()


def test_cached_db():
    call_command("migrate", verbosity=0)
    with override_settings(SESSION_ENGINE="django.contrib.sessions.backends.cached_db"):
        _browse()


def _browse():
    browser, other = Client(), Client()
    assert [browser.get("/").content for _ in range(3)] == [b"1", b"2", b"3"]
    assert other.get("/").content == b"1"
    assert browser.get("/leave").content == b"bye"
    assert browser.get("/").content == b"1"
    assert other.get("/").content == b"2"
