"""The client for the chat completions of OpenAI's API, which `Pipeline.generate` and `flow.chat` share.

The two repeat requests by different rules. A pipeline calls `complete`, which repeats only what has not run,
since a row that has failed counts as bad. A workflow streams the answer, and leaves further attempts to its
step, unless `is_refused_for_good`. httpx2 itself repeats nothing.

httpx2 is imported at the first request. It is slow to import, and most processes ask no model.
"""

from __future__ import annotations

import json
import logging
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from email.utils import mktime_tz, parsedate_tz
from functools import cache
from time import monotonic, sleep, time
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import urlsplit

if TYPE_CHECKING:
    import httpx2

# The statuses with which a server that has no room refuses a request before it has run.
BUSY_STATUSES = (429, 503)
# The statuses below 500 after which the same request may succeed.
TRANSIENT_STATUSES = (408, 409, 429)
# The longest pause before a request that has not run is sent again.
PAUSE_MAX_S = 5.0
RETRY_AFTER_S_MAX = 3_600.0
# Servers close idle connections, and a request that crossed such a close would count as lost.
IDLE_MAX_S = 2.0
# For a proxy, these would be its own machine.
LOOPBACK_HOSTS = ("0.0.0.0", "127.0.0.1", "::1", "localhost")

# Each thread has its own clients, since a request costs more for each connection in its pool.
_of_thread = threading.local()
_is_logged = ContextVar("mobula.is_logged", default=True)
logging.getLogger("httpx2").addFilter(lambda _: _is_logged.get())


class NoAnswer(Exception):
    """The model has not answered in full. The caller turns this into its own class of error."""


class ModelServer(NamedTuple):
    """The base URL of an API, which usually ends in `/v1`, and its key if it needs one."""

    url: str
    key: str | None
    #: Whether a node of the cluster listens at `url`.
    is_own: bool = False

    @property
    def may_use_proxy(self) -> bool:
        """Whether variables such as `HTTPS_PROXY` and `NO_PROXY` apply."""
        from urllib.request import proxy_bypass

        parts = urlsplit(self.url)
        if self.is_own or parts.hostname in LOOPBACK_HOSTS:
            return False
        # httpx2 also knows `NO_PROXY`, but refuses a proxy of an unknown kind before it looks there.
        return not proxy_bypass(parts.netloc.rpartition("@")[2])

    def request(self, body: bytes, affinity_key: str) -> dict[str, Any]:
        """The arguments of httpx2 for one request.

        A pool of Mobula sends requests with the same affinity key to the same replica.
        """
        parts = urlsplit(self.url)
        # A password in the URL would take the place of the key.
        host = parts.netloc.rpartition("@")[2]
        url = parts._replace(netloc=host, path=f"{parts.path.rstrip('/')}/chat/completions").geturl()
        # Compression would hold the pieces of an answer back.
        headers = {"Accept-Encoding": "identity", "Content-Type": "application/json"}
        headers["X-Affinity-Key"] = affinity_key
        # A key from a file ends with a line feed, and the client's error about that would show the key.
        if key := (self.key or "").strip():
            headers["Authorization"] = f"Bearer {key}"
        return {"method": "POST", "url": url, "content": body, "headers": headers}

    def complete(self, body: bytes, timeout: float) -> Any:
        """Returns the JSON of a whole answer. It waits for up to `timeout` while the model has no room."""
        import httpx2

        deadline = monotonic() + timeout
        # Rows have no cache to return to, so an empty key lets each take the first free replica.
        request = self.request(body, affinity_key="")
        while True:
            try:
                with unlogged():
                    response = _client(self.may_use_proxy).request(**request, timeout=timeout)
            except httpx2.RequestError as error:
                raise NoAnswer(f"{self.url} has not answered: {error}") from None
            if response.status_code == 200:
                return json.loads(response.content)
            if response.status_code not in BUSY_STATUSES or monotonic() > deadline:
                raise NoAnswer(f"{response.status_code}: {_error_message(response.content)}")
            advice = retry_after(response.headers)
            sleep(min(1.0 if advice is None else advice, PAUSE_MAX_S))


@contextmanager
def unlogged() -> Iterator[None]:
    """httpx2 would fill the node's log with a line for each request, whose URL may have a secret."""
    token = _is_logged.set(False)
    try:
        yield
    finally:
        _is_logged.reset(token)


@cache
def tls_context() -> ssl.SSLContext:
    """Each client would otherwise read the system's certificates anew."""
    return ssl.create_default_context()


def _client(may_use_proxy: bool) -> httpx2.Client:
    import httpx2

    clients = vars(_of_thread).setdefault("clients", {})
    if may_use_proxy not in clients:
        limits = httpx2.Limits(keepalive_expiry=IDLE_MAX_S)
        clients[may_use_proxy] = httpx2.Client(verify=tls_context(), trust_env=may_use_proxy, limits=limits)
    return clients[may_use_proxy]


def locate(service: str) -> tuple[str, str]:
    """Returns the base URL and the key under which this process reaches a service of its cluster."""
    from ._serving.calls import gateway

    found = gateway(service)
    return f"{found['url']}/v1", found["key"]


def is_refused_for_good(status: int) -> bool:
    """Whether a provider's status says that the same request would fail again."""
    return 400 <= status < 500 and status not in TRANSIENT_STATUSES


def retry_after(headers: Mapping[str, str]) -> float | None:
    """The seconds that `retry-after-ms` or `Retry-After` asks for, up to an hour. None if neither does."""
    found = {name.lower(): value for name, value in headers.items()}
    for name, unit_s in ("retry-after-ms", 0.001), ("retry-after", 1.0):
        with suppress(KeyError, ValueError):
            if (seconds := float(found[name]) * unit_s) >= 0:
                return min(seconds, RETRY_AFTER_S_MAX)
    with suppress(ValueError, OverflowError):
        if date := parsedate_tz(found.get("retry-after", "")):
            return min(max(mktime_tz(date) - time(), 0.0), RETRY_AFTER_S_MAX)
    return None


def _error_message(text: bytes) -> str:
    try:
        return str(json.loads(text)["error"]["message"])
    except (ValueError, LookupError, TypeError):
        return text[:200].decode(errors="replace")
