"""Watches the model calls of a graph during one attempt of a step."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping
from concurrent.futures import Future, wait
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cache
from typing import Any, NamedTuple
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langgraph.constants import TAG_NOSTREAM

from .._durable.errors import Fatal
from .._durable.providers import EXTRA_TOKENS, Failure, TextWriter, joined, most_tokens
from ._graph_gate import Gate

# How long a failed call waits for the calls beside it. LangGraph would cancel them, and then nobody would
# learn that the provider has refused them too.
SIBLINGS_WAIT_S = 5.0

is_metered = ContextVar("mobula.graph.is_metered", default=False)


class Limits(NamedTuple):
    """The options of `run` that concern model calls."""

    tokens: int | None
    calls: int
    timeout_s: float
    stream: bool


@dataclass
class Call:
    #: The tasks of the graph and of its subgraphs in which it runs, the outermost first.
    tasks: list[str]
    prompts: Any
    parameters: Mapping[str, Any]
    #: None if its text is not shown.
    writer: TextWriter | None
    text: str = ""
    answer_bytes: int = 0
    used: int | None = None
    failure: Failure | None = None
    ended: Future[None] = field(default_factory=Future)

    def estimate(self) -> int:
        """The most that it may have cost, as far as the request and the answer tell."""
        prompts = [[it] if isinstance(it, str) else map(_sent, it) for it in self.prompts]
        request = [*(it for prompt in prompts for it in prompt), self.parameters.get("tools")]
        is_whole = self.ended.done() and self.failure is None
        return most_tokens(request) + self.answer_bytes + (0 if is_whole else EXTRA_TOKENS)


class Meter(BaseCallbackHandler):  # type: ignore[misc]
    """Admits the calls that the reservation covers, times them, counts their tokens and shows their text."""

    raise_error = run_inline = True

    def __init__(self, gate: Gate, limits: Limits) -> None:
        self.gate, self.limits = gate, limits
        self.calls: dict[UUID, Call] = {}

    def on_chat_model_start(
        self,
        serialized: Any,
        prompts: Any,
        *,
        run_id: UUID,
        tags: list[str] | None = None,
        metadata: Mapping[str, Any] | None = None,
        invocation_params: Mapping[str, Any] | None = None,
        **details: Any,
    ) -> None:
        if "langchain_openai" in sys.modules:
            _adapt_openai()
        namespace = (metadata or {}).get("langgraph_checkpoint_ns", "")
        tasks = [part.rpartition(":")[2] for part in namespace.split("|")]
        writer = TextWriter() if self.limits.stream and TAG_NOSTREAM not in (tags or ()) else None
        with self.gate.lock:
            self.gate.check()
            self._check_room()
            self.calls[run_id] = call = Call(tasks, prompts, invocation_params or {}, writer)
        self.gate.loop.call_soon_threadsafe(self._start_timer, call)

    on_llm_start = on_chat_model_start

    def on_llm_new_token(self, token: Any, *, run_id: UUID, chunk: Any = None, **details: Any) -> None:
        call, text = self.calls[run_id], token if chunk is None else chunk.text
        call.answer_bytes += len(str(text).encode(errors="replace"))
        self._show(call, text)

    def on_llm_end(self, response: Any, *, run_id: UUID, **details: Any) -> None:
        call = self.calls[run_id]
        answers = [it for choices in response.generations for it in choices]
        messages = [it.message for it in answers if hasattr(it, "message")]
        for message in messages:
            _join_characters(message)
        usage = next(filter(None, (getattr(it, "usage_metadata", None) for it in messages)), None)
        usage = usage or (response.llm_output or {}).get("token_usage") or {}
        # LangChain gives an answer from its cache a cost of 0. A total of 0 tokens says nothing.
        call.used = 0 if usage.get("total_cost") == 0 else usage.get("total_tokens") or None
        call.answer_bytes = most_tokens([_sent(it) for it in messages] or [it.text for it in answers])
        _end(call)
        if answers and not call.text:
            self._show(call, answers[0].text)

    async def on_llm_error(self, error: BaseException, *, run_id: UUID, **details: Any) -> None:
        call = self.calls[run_id]
        call.failure = Failure.of(error)
        _end(call)
        if call.failure.is_free:
            call.used = 0
            if others := [it.ended for it in list(self.calls.values()) if not it.ended.done()]:
                await asyncio.to_thread(wait, others, SIBLINGS_WAIT_S)

    def charge(self) -> None:
        """Tells the step what the calls have cost. A call that has reported no usage counts in full."""
        calls = list(self.calls.values())
        used = [(self.limits.tokens or it.estimate()) if it.used is None else it.used for it in calls]
        self.gate.step.spent("tokens", sum(used))

    def failures(self) -> list[Failure]:
        return [it.failure for it in list(self.calls.values()) if it.failure]

    def take_texts(self, task: str) -> list[str]:
        """Returns the text of a task, without that of the tasks in it which were asked for earlier."""
        with self.gate.lock:
            calls = [call for call in self.calls.values() if task in call.tasks]
            for call in calls:
                call.tasks = []
        return [joined(call.text) for call in calls if call.text]

    def _check_room(self) -> None:
        paid, room = [it for it in self.calls.values() if it.used != 0], self.limits.calls
        if self.limits.tokens is None or len(paid) < room:
            return
        if any(it.failure for it in paid):
            # The next attempt has a reservation of its own.
            self.gate.halt(
                RuntimeError(f"a model call has failed, and `calls={room}` leaves no room for another")
            )
        self.gate.halt(Fatal(f"a superstep makes more model calls than `calls={room}` has reserved"))

    def _start_timer(self, call: Call) -> None:
        seconds, loop = self.limits.timeout_s, self.gate.loop
        error = TimeoutError(f"a model call has exceeded the `model_timeout` of {seconds:g} s")
        timer = loop.call_later(seconds, self.gate.stop, error)
        call.ended.add_done_callback(lambda _: loop.call_soon_threadsafe(timer.cancel))

    def _show(self, call: Call, text: object) -> None:
        if call.writer and isinstance(text, str) and text:
            self.gate.check()
            call.text += text
            call.writer.write(str(text))


def _end(call: Call) -> None:
    if not call.ended.done():
        call.ended.set_result(None)


def _sent(message: Any) -> dict[str, Any]:
    return {"role": message.type, "content": message.content, "calls": getattr(message, "tool_calls", None)}


def _join_characters(message: Any) -> None:
    """A streamed answer has the two halves of a character that came in different pieces."""
    for name in "content", "additional_kwargs", "tool_calls", "tool_call_chunks", "invalid_tool_calls":
        if value := getattr(message, name, None):
            setattr(message, name, joined(value))


@cache
def _adapt_openai() -> None:
    """Makes OpenAI's chat models ask for the usage of a stream and notice a cut one, within attempts only.

    With a `base_url` they do neither by default, and no callback can change a request. A model that sets
    `stream_usage` or `require_finish_signal` keeps its setting.
    """
    model = sys.modules["langchain_openai"].chat_models.base.BaseChatOpenAI
    asks_usage, requires_finish = model._should_stream_usage, model._requires_finish_signal

    def _should_stream_usage(self: Any, stream_usage: bool | None = None, **options: Any) -> Any:
        is_stated = "stream_options" in {**options, **self.model_kwargs} or self.stream_usage is not None
        if stream_usage is None and not is_stated and is_metered.get():
            return True
        return asks_usage(self, stream_usage, **options)

    def _requires_finish_signal(self: Any) -> Any:
        return self.require_finish_signal is not False if is_metered.get() else requires_finish(self)

    model._should_stream_usage, model._requires_finish_signal = _should_stream_usage, _requires_finish_signal
