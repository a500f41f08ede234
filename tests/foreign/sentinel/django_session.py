"""Django's sessions, with the manual's settings. `tests/foreign/test_sentinel.py` describes the input and output."""

import os
import re
import sys
from pathlib import Path

import django.conf
from django.contrib.sessions.backends.cache import SessionStore

page = (Path(__file__).parents[3] / "docs" / "recipes" / "sessions-and-cache.md").read_text(encoding="utf-8")
[code] = re.findall(r"^# settings.py\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
for at, address in enumerate(os.environ["JOBS_SENTINELS"].split(",")):
    code = code.replace(str(7401 + at), address.rpartition(":")[2])
settings = {}
exec(code, settings)
login = {"password": os.environ["JOBS_PASSWORD"]}
settings["QUORATE"]["OPTIONS"]["PASSWORD"] = login["password"]
settings["QUORATE"]["OPTIONS"]["SENTINEL_KWARGS"] |= login
django.conf.settings.configure(SECRET_KEY="secret", **{name: settings[name] for name in settings if name.isupper()})

created = SessionStore()
created.create()
for number in sys.stdin:
    try:
        session = SessionStore(created.session_key)
        session["number"] = number
        session.save()
        print("accepted" if SessionStore(created.session_key).get("number") == number else "wrong", flush=True)
    except Exception as error:
        print(f"failed: {error!r}", flush=True)
