"""The function of `Pipeline.generate`: it asks a model about one row."""

from __future__ import annotations

import json
from dataclasses import dataclass
from string import Formatter
from typing import Any, NamedTuple

from .._openai_client import ModelServer, NoAnswer, locate
from .._platform import host_id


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
        return Endpoint(*locate(self.service))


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
        server = ModelServer(self.endpoint.url, self.endpoint.key, is_own=bool(self.endpoint.service))
        try:
            return server.complete(body, self.timeout)
        except NoAnswer as error:
            raise ModelError(str(error)) from None


class _Row(dict[str, Any]):
    """Refuses what would silently put the wrong text into a prompt."""

    def __getitem__(self, name: str) -> Any:
        if name not in self:
            raise LookupError(f"the prompt names `{name}`, but the columns are {', '.join(self)}")
        if (value := self.get(name)) is None:
            raise ValueError(f"`{name}` has no value; `filter` such rows out, or fill it with `map_rows`")
        return value
