"""The client for the chat completions of OpenAI's API, which `Pipeline.generate` and `flow.chat` share.

The two repeat requests by different rules. A pipeline calls `complete`, which repeats only what has not run,
since a row that has failed counts as bad. A workflow streams the answer with `post` and `chunks`, and leaves
further attempts to its step, unless `is_refused_for_good`.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from time import monotonic, sleep, time
from typing import Any, NamedTuple
from urllib.parse import urlsplit

# The statuses with which a server that has no room refuses a request before it has run.
BUSY_STATUSES = (429, 503)
# The statuses below 500 after which the same request may succeed.
TRANSIENT_STATUSES = (408, 409, 429)
# The longest pause before a request that has not run is sent again.
PAUSE_MAX_S = 5.0
RETRY_AFTER_S_MAX = 3_600.0
# Servers close idle connections, and a request that crossed such a close would count as lost.
IDLE_MAX_S = 2.0

# For each scheme and host, the connection that this thread keeps, and when it was last used.
_kept = threading.local()


class NoAnswer(Exception):
    """The model has not answered in full. Each caller turns this into its own class of error."""


class ModelServer(NamedTuple):
    """The base URL of an API, which usually ends in `/v1`, and its key if it needs one."""

    url: str
    key: str | None

    def connection(self, timeout: float) -> HTTPConnection:
        """Returns a connection that opens on first use."""
        parts = urlsplit(self.url)
        kind = HTTPSConnection if parts.scheme == "https" else HTTPConnection
        return kind(parts.netloc.rpartition("@")[2], timeout=timeout)

    def post(self, connection: HTTPConnection, body: bytes, affinity_key: str) -> HTTPResponse:
        """Sends one request.

        A pool of Mobula sends requests with the same affinity key to the same replica.
        """
        parts = urlsplit(self.url)
        query = f"?{parts.query}" if parts.query else ""
        headers = {"Content-Type": "application/json", "X-Affinity-Key": affinity_key}
        if self.key:
            headers["Authorization"] = f"Bearer {self.key}"
        connection.request("POST", f"{parts.path.rstrip('/')}/chat/completions{query}", body, headers)
        return connection.getresponse()

    def complete(self, body: bytes, timeout: float) -> Any:
        """Returns the JSON of a whole answer. It waits for up to `timeout` while the model has no room."""
        deadline = monotonic() + timeout
        while True:
            response, text = self._exchange(body, timeout)
            if response.status == 200:
                return json.loads(text)
            if response.status not in BUSY_STATUSES or monotonic() > deadline:
                raise NoAnswer(f"{response.status}: {_error_message(text)}")
            advice = retry_after(dict(response.getheaders()))
            sleep(min(1.0 if advice is None else advice, PAUSE_MAX_S))

    def _exchange(self, body: bytes, timeout: float) -> tuple[HTTPResponse, bytes]:
        """Sends a request over the connection that this thread keeps, and reads the whole response."""
        origin = "://".join(urlsplit(self.url)[:2])
        connection, last_used = vars(_kept).pop(origin, (None, 0.0))
        if connection is None:
            connection = self.connection(timeout)
        elif monotonic() - last_used > IDLE_MAX_S or connection.timeout != timeout:
            # The next request opens it again.
            connection.close()
            connection.timeout = timeout
        try:
            # Rows have no cache to return to, so an empty key lets each take the first free replica.
            response = self.post(connection, body, affinity_key="")
            text = response.read()
        except (OSError, HTTPException) as error:
            connection.close()
            raise NoAnswer(f"{self.url} has not answered: {error}") from None
        vars(_kept)[origin] = connection, monotonic()
        return response, text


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


def chunks(response: HTTPResponse) -> Iterator[dict[str, Any]]:
    """Yields the JSON of each event of a streamed answer. Only a finish reason says that it is complete."""
    for line in response:
        name, _, data = line.strip().partition(b":")
        if name not in (b"data", b"error"):
            continue
        if data.strip() == b"[DONE]":
            return
        chunk = json.loads(data)
        if name == b"error" or chunk.get("error"):
            raise NoAnswer(f"the model has failed while it answered: {chunk.get('error', chunk)}")
        yield chunk


def _error_message(text: bytes) -> str:
    try:
        return str(json.loads(text)["error"]["message"])
    except (ValueError, LookupError, TypeError):
        return text[:200].decode(errors="replace")
