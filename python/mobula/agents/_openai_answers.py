"""Asks a model of OpenAI's Agents SDK in the body of a step, and makes sure that the answer is whole."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from agents import ItemHelpers, Model, ModelBehaviorError, ModelResponse, Usage, UserError
from agents.models.chatcmpl_helpers import ChatCmplHelpers
from agents.models.chatcmpl_stream_handler import ChatCmplStreamHandler
from agents.models.fake_id import normalize_response_id
from agents.usage import deserialize_usage, serialize_usage
from pydantic_core import to_jsonable_python

from .._durable.errors import Fatal, described
from .._durable.providers import Failure, TextWriter, check_finish, joined
from ._calls import Bill

KEPT = ("response_id", "request_id", "raw_usage", "checkpoint_reason", "end_turn")


@dataclass
class _Ending:
    """What is known about the end of one answer."""

    #: None while a stream has not given one. A model that tells nothing is taken at its word.
    reason: str | None = "stop"
    tokens: int = 0


_ending: ContextVar[_Ending | None] = ContextVar("mobula.ending", default=None)


class Question(NamedTuple):
    model: Model
    request: dict[str, Any]
    streams: bool
    reserved: int
    #: The limit for an agent that has none of its own.
    imposed_limit: int | None

    async def ask(self) -> dict[str, Any]:
        """Returns the answer as it is stored."""
        bill = Bill(self.reserved)
        bill.imposed_limit = self.imposed_limit
        with bill.attempt(lambda error: isinstance(error, UserError)):
            response = await self._limited(bill)
        return {
            "output": [_plain(item) for item in response._ordered_output()],
            "usage": serialize_usage(response.usage),
            **{name: getattr(response, name) for name in KEPT},
        }

    async def _limited(self, bill: Bill) -> Any:
        settings, limit = self.request["model_settings"], self.imposed_limit
        if limit is None:
            return await self._billed(settings, bill)
        try:
            return await self._billed(replace(settings, max_tokens=limit), bill)
        except Exception as error:
            if not Failure.of(error).is_final or "max_completion_tokens" not in str(error):
                raise
        # Models that reason want this name, which the SDK uses only at OpenAI's own address.
        extra_args = {**(settings.extra_args or {}), "max_completion_tokens": limit}
        return await self._billed(replace(settings, extra_args=extra_args), bill)

    async def _billed(self, settings: Any, bill: Bill) -> Any:
        _ending.set(ending := _Ending())
        try:
            response = await self._respond({**self.request, "model_settings": settings}, ending)
        except ModelBehaviorError as error:
            bill.add(ending.tokens or tokens_of(error._terminal_usage or Usage()))
            # The SDK gives only the text of an error for a whole answer of the Responses API.
            reason = "length" if "max_output_tokens" in str(error) else ending.reason
            check_finish(reason, self.imposed_limit)
            if reason in ("length", "content_filter"):
                raise Fatal(described(error)) from error
            raise
        except Exception as error:
            bill.add_failure(error, is_unsent=isinstance(error, UserError))
            raise
        bill.add(tokens_of(response.usage))
        check_finish(ending.reason, self.imposed_limit)
        return response

    async def _respond(self, request: dict[str, Any], ending: _Ending) -> Any:
        if self.streams:
            with suppress(NotImplementedError):
                return await _collect(self.model.stream_response(**request), ending)
        response = await self.model.get_response(**request)
        for item in response.output if self.streams else ():
            TextWriter().write(ItemHelpers.extract_text(item) or "")
        return response


def tokens_of(usage: Usage) -> int:
    return int(usage.total_tokens or usage.input_tokens + usage.output_tokens)


def install_listeners() -> None:
    """The SDK drops the finish reason of chat completions, but passes it through these two functions."""
    handle_stream, refusal_of = ChatCmplStreamHandler.handle_stream, ChatCmplHelpers.content_filter_refusal

    def listen_to_stream(response: Any, stream: Any, *args: Any, **options: Any) -> Any:
        ending = _ending.get()
        return handle_stream(response, stream if ending is None else _heard(stream, ending), *args, **options)

    def listen_to_reason(reason: Any, *args: Any, **options: Any) -> Any:
        if reason and (ending := _ending.get()) is not None:
            ending.reason = reason
        return refusal_of(reason, *args, **options)

    ChatCmplStreamHandler.handle_stream = staticmethod(listen_to_stream)
    ChatCmplHelpers.content_filter_refusal = staticmethod(listen_to_reason)


async def _heard(chunks: Any, ending: _Ending) -> AsyncIterator[Any]:
    ending.reason = None
    async for chunk in chunks:
        for choice in chunk.choices or ():
            ending.reason = choice.finish_reason or ending.reason
        yield chunk


async def _collect(events: Any, ending: _Ending) -> Any:
    """Writes the text of a streamed answer to the stream of the workflow, and returns the whole answer."""
    items, last, writer = [], None, TextWriter()
    try:
        async for event in events:
            if event.type == "response.output_text.delta" and event.delta:
                writer.write(event.delta)
            elif event.type == "response.output_item.done":
                items.append(event.item)
            elif event.type in ("response.completed", "response.incomplete", "response.failed"):
                last = event
    except ModelBehaviorError:
        # OpenAI's models raise this after the event that tells why, and what the call has cost.
        if last is None or last.type == "response.completed":
            raise
    if last is None:
        ending.reason = None
        raise ModelBehaviorError("the answer of the model was cut off")
    return _response_of(last, items, ending)


def _response_of(last: Any, items: list[Any], ending: _Ending) -> Any:
    response, control = last.response, getattr(last, "_agents_control", None)
    usage = deserialize_usage({**(_plain(response.usage) if response.usage else {}), "requests": 1})
    ending.tokens = tokens_of(usage)
    checkpoint_reason = getattr(control, "checkpoint_reason", None)
    if last.type == "response.incomplete" and not checkpoint_reason:
        ending.reason = getattr(response.incomplete_details, "reason", None)
        remedy = ": raise `max_tokens`" if ending.reason == "max_output_tokens" else ""
        raise ModelBehaviorError(f"the answer of the model is incomplete ({ending.reason}){remedy}")
    if last.type == "response.failed" or getattr(control, "rejected", False):
        raise ModelBehaviorError(f"the model has failed while it answered: {response.error}")
    return ModelResponse._from_provider_output(
        output=response.output or items,
        usage=usage,
        response_id=normalize_response_id(response.id),
        request_id=getattr(response, "_request_id", None),
        checkpoint_reason=checkpoint_reason,
        end_turn=getattr(control, "end_turn", None),
    )


def _plain(item: Any) -> Any:
    """The halves of a split character have no form in JSON, so they are joined first."""
    if hasattr(item, "to_dict"):
        item = joined(item.to_dict(warnings=False))
    return to_jsonable_python(item)
