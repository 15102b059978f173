"""The step of `flow.chat`: one streamed request to a server with OpenAI's API."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from .._errors import MobulaError
from .._openai_client import ModelServer, locate, tls_context, unlogged
from .errors import Fatal
from .providers import Failure, TextWriter, charge, check_finish, default_timeout, joined, most_tokens

if TYPE_CHECKING:
    import httpx2

    from ..llm import Model

# Once a connection stands, the timeout of the step is the only one.
CONNECT_S_MAX = 60.0
ERROR_BYTES_MAX = 2_000
# What the text has besides the request: the template of a model may add a system prompt of its own.
TEMPLATE_TOKENS = 64

# How this process reaches each pool.
_entrances: dict[str, ModelServer] = {}


class ChatError(MobulaError):
    """The model has not answered in full, but may do so next time."""


@dataclass
class Completion:
    """The answer of `flow.chat`. The counts of tokens are None if the server has not reported them."""

    text: str = ""
    #: The calls that the model asks for, in the form of OpenAI's API.
    tool_calls: list[dict[str, Any]] = field(default_factory=list)
    #: `stop`, `length` or `tool_calls`.
    finish_reason: str = ""
    prompt_tokens: int | None = None
    completion_tokens: int | None = None

    @property
    def message(self) -> dict[str, Any]:
        """The answer as the next of the messages."""
        calls = {"tool_calls": self.tool_calls} if self.tool_calls else {}
        return {"role": "assistant", "content": self.text, **calls}


class Chat:
    def __init__(
        self,
        server: Model | str,
        api_key: str | None,
        messages: Sequence[Mapping[str, Any]] | str,
        max_tokens: int | None,
        fields: dict[str, Any],
        conversation: str,
    ) -> None:
        self.server: str = server if isinstance(server, str) else getattr(server, "name", "")
        if not self.server:
            raise TypeError(f"`flow.chat` takes a pool of `mobula.llm`, its name or a URL, not {server!r}")
        if api_key is not None and not _is_url(self.server):
            raise TypeError("`api_key` is for a URL: a pool of this cluster needs none")
        for name in fields.keys() & {"n", "stream", "stream_options"}:
            raise TypeError(f"`flow.chat` takes no `{name}`: it streams one answer")
        for name in fields.keys() & {"timeout", "retries", "pauses", "queue"}:
            raise TypeError(f"`{name}` is an option of the step: use `flow.options({name}=...).chat(...)`")
        fields = dict(fields)
        name, limit = _limit(max_tokens, fields.pop("max_completion_tokens", None))
        messages = [{"role": "user", "content": messages}] if isinstance(messages, str) else list(messages)
        streamed = {"stream": True, "stream_options": {"include_usage": True}}
        self.body = _encoded({**fields, "messages": messages, name: limit, **streamed})
        self.most_tokens = limit + most_tokens(self.body) + TEMPLATE_TOKENS
        self.timeout = default_timeout(limit)
        self.api_key, self.conversation = api_key, conversation

    async def complete(self) -> Completion:
        """A cancellation closes the connection, which frees the slot of the server."""
        try:
            import httpx2

            server = await self._locate()
            timeout = httpx2.Timeout(None, connect=CONNECT_S_MAX)
            client = httpx2.AsyncClient(verify=tls_context(), trust_env=server.may_use_proxy, timeout=timeout)
        except Exception:
            Failure(is_free=True).report()
            raise
        try:
            async with client:
                with unlogged():
                    return await self._ask(client, server)
        except httpx2.RequestError as error:
            _entrances.pop(self.server, None)
            failure = Failure.of(error)
            failure.report()
            # The second class tells the step that the request may have arrived.
            kind = ConnectionError if failure.is_free else ConnectionResetError
            raise kind(f"{error.request.url.netloc.decode()} has not answered: {error!r}") from None

    async def _locate(self) -> ModelServer:
        if _is_url(self.server):
            return ModelServer(self.server, self.api_key)
        if self.server not in _entrances:
            _entrances[self.server] = ModelServer(*await asyncio.to_thread(locate, self.server), is_own=True)
        return _entrances[self.server]

    async def _ask(self, client: httpx2.AsyncClient, server: ModelServer) -> Completion:
        body: bytes | None = self.body
        while body is not None:
            async with client.stream(**server.request(body, quote(self.conversation))) as response:
                if response.status_code == 200:
                    return await _read_answer(response)
                text = await _text_of_error(response)
            wants_other_limit = response.status_code == 400 and "max_completion_tokens" in text
            body = _with_other_limit(body) if wants_other_limit else None
        failure = Failure.of_status(response.status_code, response.headers)
        failure.report()
        raise (Fatal if failure.is_final else ChatError)(f"the model answered {response.status_code}: {text}")


def _limit(max_tokens: int | None, max_completion_tokens: int | None) -> tuple[str, int]:
    """Returns the name and the value of the field that limits the answer."""
    if (max_tokens is None) == (max_completion_tokens is None):
        raise TypeError("`flow.chat` needs one limit: either `max_tokens` or `max_completion_tokens`")
    name, limit = (
        ("max_completion_tokens", max_completion_tokens) if max_tokens is None else ("max_tokens", max_tokens)
    )
    if type(limit) is not int or limit < 1:
        raise ValueError(f"`{name}` must be a whole number from 1 on, not {limit!r}")
    return name, limit


def _with_other_limit(body: bytes) -> bytes | None:
    """Renames `max_tokens`, which OpenAI's reasoning models refuse. Returns None if the request has none."""
    request = json.loads(body)
    if "max_tokens" not in request:
        return None
    request["max_completion_tokens"] = request.pop("max_tokens")
    return _encoded(request)


def _encoded(request: dict[str, Any]) -> bytes:
    return json.dumps(request, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")


def _is_url(server: str) -> bool:
    return server.startswith(("http://", "https://"))


async def _text_of_error(response: httpx2.Response) -> str:
    import httpx2

    # The status alone says what the request has cost.
    with suppress(httpx2.RequestError):
        return (await anext(response.aiter_bytes(ERROR_BYTES_MAX), b"")).decode(errors="replace")
    return str(response.reason_phrase)


async def _chunks(response: httpx2.Response) -> AsyncIterator[dict[str, Any]]:
    """Yields the JSON of each event of a streamed answer. Only a finish reason says that it is complete."""
    import httpx2

    with suppress(httpx2.RemoteProtocolError):
        async for event in httpx2.EventSource(response, max_event_size=None):
            if event.data.strip() == "[DONE]":
                return
            chunk = json.loads(event.data or "{}")
            if chunk.get("error"):
                raise ChatError(f"the model has failed while it answered: {chunk['error']}")
            yield chunk


async def _read_answer(response: httpx2.Response) -> Completion:
    if "text/event-stream" not in response.headers.get("Content-Type", ""):
        raise Fatal("the server does not stream its answer: is this the base URL of OpenAI's API?")
    pieces, calls, usage, reason = [], dict[int, dict[str, Any]](), dict[str, Any](), ""
    writer = TextWriter()
    async for chunk in _chunks(response):
        usage = chunk.get("usage") or usage
        for choice in chunk.get("choices") or ():
            delta = choice.get("delta") or {}
            reason = choice.get("finish_reason") or reason
            if text := delta.get("content"):
                pieces.append(text)
                writer.write(text)
            for call in delta.get("tool_calls") or ():
                _add_to_call(calls, call)
    # Some servers report the usage so far with each piece, which is not the bill of a cut answer.
    check_finish(reason)
    counts = usage.get("prompt_tokens"), usage.get("completion_tokens")
    # Some providers count the tokens of reasoning only in the total.
    charge(max(usage.get("total_tokens") or 0, 0 if None in counts else sum(filter(None, counts))))
    return Completion(joined("".join(pieces)), joined(list(calls.values())), reason, *counts)


def _add_to_call(calls: dict[int, dict[str, Any]], part: dict[str, Any]) -> None:
    empty = {"id": "", "type": "function", "function": {"name": "", "arguments": ""}}
    call = calls.setdefault(part.get("index", len(calls)), empty)
    call["id"] = part.get("id") or call["id"]
    for name in ("name", "arguments"):
        call["function"][name] += (part.get("function") or {}).get(name) or ""
