"""Assembles the HTTP server: the listener, with the table of all routes."""

from __future__ import annotations

from typing import Any

from quorate.api.http.listener import HttpListener
from quorate.api.http.routes import ROUTES
from quorate.api.http.routing import Route
from quorate.base.ports import Clock, Scheduler
from quorate.node.store import Store


class HttpServer(HttpListener):
    """`HttpListener` describes the arguments."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        scheduler: Scheduler,
        password: str | None = None,
        *,
        routes: tuple[Route, ...] = ROUTES,
        **options: Any,
    ) -> None:
        super().__init__(routes, store, clock, scheduler, password, **options)
