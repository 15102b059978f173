"""The function of `Pipeline.generate`: it asks a model about one row."""

from __future__ import annotations

import http.client
import json
import threading
from dataclasses import dataclass
from string import Formatter
from time import monotonic, sleep
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from .._platform import host_id

# The longest pause before a request that has not run is sent again.
PAUSE_MAX_S = 5.0
# Servers close idle connections, and a request that crossed such a close would count as lost.
IDLE_MAX_S = 2.0

_threads = threading.local()


class Endpoint(NamedTuple):
    """Where a model answers."""

    url: str
    key: str
    #: For a service of the cluster, its name and the host on which `url` leads to it.
    service: str = ""
    host: str = ""

    def here(self) -> Endpoint:
        if not self.service or self.host == host_id():
            return self
        from .._serving.calls import gateway

        found = gateway(self.service)
        return Endpoint(f"{found['url']}/v1", found["key"])


class ModelError(Exception):
    """The model has not answered for a row, which thus counts as bad."""


@dataclass
class Generate:
    endpoint: Endpoint
    prompt: str
    system: str | None
    into: str
    #: Further fields of each request.
    fields: dict[str, Any]
    timeout: float

    def __post_init__(self) -> None:
        names = [name for _, name, _, _ in Formatter().parse(self.prompt) if name is not None]
        if not names or not all(name and not name.isdigit() for name in names):
            raise ValueError('the prompt must name columns, as in "Summarise: {text}"; write {{ for a brace')
        self.is_located = False

    def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        if not self.is_located:
            self.endpoint = self.endpoint.here()
            self.is_located = True
        system = [] if self.system is None else [{"role": "system", "content": self.system}]
        messages = [*system, {"role": "user", "content": self.prompt.format_map(_Row(row))}]
        answer = self._complete(json.dumps({**self.fields, "messages": messages}).encode())
        choice, usage = answer["choices"][0], answer.get("usage") or {}
        values = choice["message"].get("content"), choice.get("finish_reason")
        counts = usage.get("prompt_tokens"), usage.get("completion_tokens")
        return {**row, **dict(zip(self.schema(), (*values, *counts)))}

    def schema(self) -> dict[str, type]:
        into = self.into
        return {
            into: str,
            f"{into}_finish_reason": str,
            f"{into}_prompt_tokens": int,
            f"{into}_completion_tokens": int,
        }

    def _complete(self, body: bytes) -> Any:
        """Waits while the model has no room, since such requests have not run."""
        deadline = monotonic() + self.timeout
        while True:
            response, text = self._post(body)
            if response.status == 200:
                return json.loads(text)
            if response.status not in (429, 503) or monotonic() > deadline:
                raise ModelError(f"{response.status}: {_message(text)}")
            advice = response.getheader("retry-after", "")
            sleep(min(float(advice) if advice.isdigit() else 1.0, PAUSE_MAX_S))

    def _post(self, body: bytes) -> tuple[http.client.HTTPResponse, bytes]:
        url = urlsplit(self.endpoint.url)
        # Rows have no cache to return to, so an empty key lets each take the first free replica.
        headers = {"content-type": "application/json", "x-affinity-key": ""}
        if self.endpoint.key:
            headers["authorization"] = f"Bearer {self.endpoint.key}"
        connection, used = vars(_threads).pop(url.netloc, (None, 0.0))
        if connection is None:
            kind = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
            connection = kind(url.netloc, timeout=self.timeout)
        elif monotonic() - used > IDLE_MAX_S:
            connection.close()
        try:
            connection.request("POST", f"{url.path.rstrip('/')}/chat/completions", body, headers)
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise ModelError(f"{self.endpoint.url} has not answered: {error}") from None
        vars(_threads)[url.netloc] = connection, monotonic()
        return response, text


class _Row(dict[str, Any]):
    """Refuses what would silently put the wrong text into a prompt."""

    def __getitem__(self, name: str) -> Any:
        if name not in self:
            raise LookupError(f"the prompt names `{name}`, but the columns are {', '.join(self)}")
        if (value := self.get(name)) is None:
            raise ValueError(f"`{name}` has no value; `filter` such rows out, or fill it with `map_rows`")
        return value


def _message(text: bytes) -> str:
    try:
        return str(json.loads(text)["error"]["message"])
    except (ValueError, LookupError, TypeError):
        return text[:200].decode(errors="replace")
