"""A view that django-ratelimit protects: https://django-ratelimit.readthedocs.io"""

import time
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.http import HttpResponse
from django.test import RequestFactory
from django_ratelimit.decorators import ratelimit


def setup(port):
    location = f"redis://127.0.0.1:{port}"
    settings.configure(
        CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": location}}
    )
    django.setup()


@ratelimit(group=f"login{time.time_ns()}", key="ip", rate="10/365d", block=False)
def login(request):
    return HttpResponse(status=429 if request.limited else 200)


def test_racing_requests():
    with ThreadPoolExecutor(8) as threads:
        statuses = [one.status_code for one in threads.map(login, [RequestFactory().get("/") for _ in range(30)])]
    assert (statuses.count(200), statuses.count(429)) == (10, 20)
