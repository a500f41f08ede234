"""Lists software that expects Redis, the packages that its tests install, and which of those tests Quorate refuses.

docs/reference/tested-software.md has a row for each. The tests are functions of the programs in `programs/`.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

PROGRAMS = Path(__file__).parent / "programs"
_TEST_NAME_PATTERN = re.compile(r"^(?:export )?(?:async )?(?:def|function) (test_\w+)\(", re.MULTILINE)


@dataclass(frozen=True)
class Software:
    title: str
    """The name in docs/reference/tested-software.md."""
    program: str
    """The program's file name in `programs/`."""
    packages: str
    """The packages to install. Python packages pin all their dependencies, and npm resolves them as of a fixed date.
    Ruby's are Debian's."""
    refused: dict[str, str] = field(default_factory=dict)
    """Tests that fail, with the error that they must show."""

    @property
    def path(self) -> Path:
        return PROGRAMS / self.program

    def tests(self) -> list[str]:
        return _TEST_NAME_PATTERN.findall(self.path.read_text(encoding="utf-8"))


SCRIPT = "scripts that use several keys, or undeclared ones, need a conflicts=none bucket"
WATCH_REFUSAL = "WATCH needs a conflicts=none bucket"
LISTS = "lists need a conflicts=none bucket"
WITHOUT_CONFLICTS = (SCRIPT, LISTS, WATCH_REFUSAL)
"""Refusals that do not occur in `conflicts=none` buckets."""

DJANGO_PACKAGES = "Django==6.1.4 asgiref==3.14.1 sqlparse==0.6.1 redis==8.2.1 "
DJANGO_REDIS = DJANGO_PACKAGES + "django-redis==7.0.0"
CELERY_PACKAGES = (
    "celery==5.7.0 amqp==5.4.2 billiard==4.3.2 click-didyoumean==0.3.1 click-plugins==1.1.1.2 "
    "click-repl==0.4.1 click==8.5.1 kombu==5.7.0 packaging==26.3 prompt_toolkit==3.0.53 "
    "python-dateutil==2.9.0.post0 redis==8.2.1 six==1.17.0 typing_extensions==4.16.0 tzlocal==5.4.5 vine==5.1.0 "
    "wcwidth==0.9.7"
)
_FLASK_PACKAGES = (
    "Flask==3.1.3 blinker==1.9.0 cachelib==0.17.2 click==8.5.1 itsdangerous==2.2.0 Jinja2==3.1.6 MarkupSafe==3.0.4 "
    "Werkzeug==3.1.9 redis==8.2.1 "
)
_STARLETTE_PACKAGES = (
    "starlette==1.11.2 anyio==4.17.0 certifi==2026.10.19.post1 h11==0.16.0 httpcore==1.0.9 httpx==0.29.0 idna==3.22 "
    "typing_extensions==4.16.0 "
)
_PYDANTIC_PACKAGES = (
    "pydantic==2.14.4 annotated-types==0.9.0 click==8.5.1 pydantic_core==2.50.5 typing-inspection==0.4.5 "
    "typing_extensions==4.16.0 "
)

TESTED_SOFTWARE = [
    Software("Django's cache", "django_cache.py", DJANGO_PACKAGES),
    Software("Django's sessions", "django_sessions.py", DJANGO_PACKAGES),
    Software("django-redis", "django_redis.py", DJANGO_REDIS),
    Software("django-ratelimit", "django_ratelimit.py", DJANGO_PACKAGES + "django-ratelimit==4.1.0"),
    Software("Flask-Session", "flask_session.py", _FLASK_PACKAGES + "Flask-Session==0.8.0 msgspec==0.23.0"),
    Software("Flask-Caching", "flask_caching.py", _FLASK_PACKAGES + "Flask-Caching==2.5.1"),
    Software("aiocache", "aiocache.py", "aiocache==0.12.3 redis==8.2.1"),
    Software(
        "dogpile.cache",
        "dogpile_cache.py",
        "dogpile.cache==1.5.0 decorator==5.3.2 stevedore==5.10.0 redis==8.2.1",
    ),
    Software(
        "fastapi-cache2",
        "fastapi_cache.py",
        _STARLETTE_PACKAGES
        + _PYDANTIC_PACKAGES
        + "fastapi-cache2==0.2.2 annotated-doc==0.0.7 fastapi==0.171.0 Jinja2==3.1.6 MarkupSafe==3.0.4 "
        "opentelemetry-api==1.46.2 pendulum==3.3.0 "
        "python-dateutil==4.0.0 redis==4.6.0 tzdata==2026.6 uvicorn==0.59.1",
        {"test_clear": SCRIPT},
    ),
    Software(
        "Redis OM for Python",
        "redis_om.py",
        _PYDANTIC_PACKAGES
        + "redis-om==1.2.0 PyYAML==6.0.5 cffi==2.1.1 cryptography==51.0.1 hiredis==3.5.0 jsonpath-ng==1.18.0 "
        "ml_dtypes==0.7.0 more-itertools==11.2.1 numpy==2.6.0 pycparser==3.13 pydantic-extra-types==2.11.1 "
        "python-ulid==3.1.0 redis==8.2.1 redisvl==0.30.0 setuptools==84.2.1 tenacity==9.3.0 types-cffi==2.1.0.20261220 "
        "types-pyOpenSSL==24.1.0.20240722 types-redis==4.6.0.20241004 types-setuptools==84.2.0.20261229",
    ),
    Software(
        "starsessions", "starsessions.py", _STARLETTE_PACKAGES + "starsessions==2.2.1 itsdangerous==2.2.0 redis==8.2.1"
    ),
    Software(
        "Django Channels",
        "channels.py",
        "channels_redis==4.3.0 channels==4.3.2 Django==6.1.4 asgiref==3.14.1 msgpack==1.2.4 redis==8.2.1 "
        "sqlparse==0.6.1",
        {"test_stored_messages": SCRIPT},
    ),
    Software(
        "Celery's results",
        "celery_results.py",
        CELERY_PACKAGES,
        {"test_chords": SCRIPT},
    ),
    Software(
        "limits",
        "limits.py",
        "limits==5.8.0 Deprecated==3.0.1 packaging==26.4 redis==8.2.1 typing_extensions==4.16.0 wrapt==2.5.2",
        {"test_moving_window": LISTS, "test_sliding_window": SCRIPT},
    ),
    Software(
        "python-redis-lock",
        "redis_lock.py",
        "python-redis-lock==4.0.1 redis==8.2.1",
        {"test_one_holder": SCRIPT, "test_waiting": SCRIPT, "test_many_holders": SCRIPT},
    ),
    Software(
        "redis-py",
        "redis_py.py",
        "redis==8.2.1",
        {"test_watch": WATCH_REFUSAL},
    ),
    Software("Rails' cache", "rails_cache.rb", "ruby-activesupport ruby-redis"),
    Software(
        "connect-redis",
        "connect_redis.mjs",
        "connect-redis@11.0.0 express-session@1.19.0 redis@6.4.0",
    ),
    Software("Keyv", "keyv.mjs", "keyv@6.3.0 @keyv/redis@6.3.0 @redis/client@6.4.0"),
    Software(
        "rate-limiter-flexible",
        "rate_limiter.mjs",
        "rate-limiter-flexible@11.10.0 ioredis@6.2.0",
    ),
    Software(
        "Socket.IO",
        "socket_io.mjs",
        "@socket.io/redis-adapter@8.3.0 socket.io@4.8.4 socket.io-client@4.8.4 redis@6.4.0",
    ),
]
