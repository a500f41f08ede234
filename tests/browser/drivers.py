"""Starts a headless browser: Chromium, or Firefox if `QUORATE_BROWSER=firefox`. WebDriver BiDi controls both."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from selenium import webdriver

from tests.support.project.programs import find_program, require_programs

_CHROMIUM_FLAGS = (
    *("--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--disable-gpu", "--no-first-run"),
    *("--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-default-apps"),
    *("--no-default-browser-check", "--no-proxy-server", "--window-size=1500,1000", "--lang=en"),
)
_FIREFOX_PREFERENCES = {"network.proxy.type": 0, "network.dns.disabled": True, "intl.accept_languages": "en"}
_REPLY_POLL_S = 0.005
_LOG_POLICY_VIOLATIONS = """() => addEventListener("securitypolicyviolation", (event) =>
  console.error(`${event.violatedDirective} forbids ${event.blockedURI}`))"""


class Traffic:
    """The errors and requests of a browser's pages."""

    def __init__(self, driver: Any) -> None:
        self.errors: list[str] = []
        self.urls: list[str] = []
        self.status_by_url: dict[str, int] = {}
        self.has_network_changed = False
        """True if Chromium has aborted a request, as it does whenever another test adds a network interface."""
        self._since_ms = 0.0
        driver.script.add_preload_script(_LOG_POLICY_VIOLATIONS)
        driver.script.add_console_message_handler(self._on_log_entry)
        driver.script.add_javascript_error_handler(self._on_log_entry)
        driver.network.add_event_handler("before_request", self._on_request)
        driver.network.add_event_handler("response_started", self._on_response)
        driver.network.add_event_handler("fetch_error", self._on_failure)

    def forget(self) -> None:
        """Drop all events until now, including those that are still on their way from the browser."""
        self._since_ms = time.time() * 1_000
        self.status_by_url = {}
        self.has_network_changed = False
        self.take()

    def take(self) -> tuple[list[str], list[str]]:
        """Return the errors and the requested URLs since the last call."""
        taken = self.errors, self.urls
        self.errors, self.urls = [], []
        return taken

    def _on_log_entry(self, entry: Any) -> None:
        if entry.level in ("warn", "error") and entry.timestamp >= self._since_ms:
            self.errors.append(entry.text)

    def _on_request(self, event: dict[str, Any]) -> None:
        if event["timestamp"] >= self._since_ms:
            self.urls.append(event["request"]["url"])

    def _on_response(self, event: dict[str, Any]) -> None:
        url, status = event["response"]["url"], event["response"]["status"]
        if event["timestamp"] < self._since_ms:
            return
        self.status_by_url[url] = status
        if status >= 400 and status != 401:  # The browser answers 401 with its password.
            self.errors.append(f"{url} has a status of {status}")

    def _on_failure(self, event: Any) -> None:
        if event.error_text == "net::ERR_NETWORK_CHANGED" and event.timestamp >= self._since_ms:
            self.has_network_changed = True


class Chromium(webdriver.Chrome):
    traffic: Traffic

    def __init__(self, profile: Path) -> None:
        require_programs("chromium", "chromedriver")
        options = webdriver.ChromeOptions()
        options.binary_location = find_program("chromium") or ""
        options.enable_bidi = True
        for flag in (*_CHROMIUM_FLAGS, f"--user-data-dir={profile}"):
            options.add_argument(flag)
        super().__init__(options=options, service=webdriver.ChromeService(find_program("chromedriver")))

    def set_colour_scheme(self, scheme: str) -> None:
        media = {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
        self.execute_cdp_cmd("Emulation.setEmulatedMedia", media)

    def request_without_prompt(self, url: str) -> None:
        """A `fetch` would wait for a password forever."""
        self.get(url)


class Firefox(webdriver.Firefox):
    traffic: Traffic

    def __init__(self, profile: Path) -> None:
        require_programs("firefox", "geckodriver")
        profile.mkdir(exist_ok=True)
        options = webdriver.FirefoxOptions()
        options.unhandled_prompt_behavior = "dismiss"  # Unlike Chromium, Firefox asks for a password when headless.
        options.enable_bidi = True
        for flag in ("--headless", "--width=1500", "--height=1000", "--profile", str(profile)):
            options.add_argument(flag)
        for name, value in _FIREFOX_PREFERENCES.items():
            options.set_preference(name, value)
        service = webdriver.FirefoxService(find_program("geckodriver"), service_args=["--allow-system-access"])
        super().__init__(options=options, service=service)

    def set_colour_scheme(self, scheme: str) -> None:
        with self.context(self.CONTEXT_CHROME):
            script = "Services.prefs.setIntPref('layout.css.prefers-color-scheme.content-override', arguments[0])"
            self.execute_script(script, ("dark", "light").index(scheme))

    def request_without_prompt(self, url: str) -> None:
        """A navigation would return at the prompt, and replace the tab's context during the test's next step."""
        self.execute_script("fetch(arguments[0])", url)


Browser = Chromium | Firefox


@contextmanager
def start_browser(profile: Path) -> Iterator[Browser]:
    with {"chromium": Chromium, "firefox": Firefox}[os.environ.get("QUORATE_BROWSER", "chromium")](profile) as driver:
        driver.command_executor.client_config.websocket_interval = _REPLY_POLL_S
        driver.traffic = Traffic(driver)
        yield driver
