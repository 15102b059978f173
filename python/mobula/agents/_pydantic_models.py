"""The model calls of Pydantic AI: their cost, their text in the stream, and their errors."""

from __future__ import annotations

import re
from collections.abc import AsyncIterable, AsyncIterator, Awaitable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Callable

from pydantic_ai import (
    ModelAPIError,
    ModelHTTPError,
    PartDeltaEvent,
    PartStartEvent,
    TextPart,
    TextPartDelta,
    exceptions,
)
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_core import to_json

from .._durable.attempts import current_step
from .._durable.errors import StepFailed
from ._calls import ModelOptions, charge, handle_refusal

#: False in the step of a tool, whose own agents write nothing to the stream.
is_model_step = ContextVar("mobula.is_model_step", default=False)


class StreamingModel(WrapperModel):  # type: ignore[misc]
    """Streams a request that asks for the whole answer, if the model can do that."""

    async def request(self, messages: Any, model_settings: Any, model_request_parameters: Any) -> Any:
        request = messages, model_settings, model_request_parameters
        async with AsyncExitStack() as stack:
            stream = await self._open(stack, request)
            if stream is not None:
                async for _ in writing_text(stream):
                    pass
        if stream is not None:
            return stream.get()
        response = await self.wrapped.request(*request)
        if response.text:
            current_step().write(response.text)
        return response

    async def _open(self, stack: AsyncExitStack, request: tuple[Any, ...]) -> Any:
        if isinstance(self.wrapped, FunctionModel) and self.wrapped.stream_function is None:
            return None
        try:
            return await stack.enter_async_context(self.wrapped.request_stream(*request))
        except NotImplementedError:
            return None


async def writing_text(events: AsyncIterable[Any]) -> AsyncIterator[Any]:
    """Passes the events on, and writes their text to the stream of the workflow."""
    async for event in events:
        text = ""
        if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
            text = event.part.content
        elif isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
            text = event.delta.content_delta
        if text:
            current_step().write(text)
        yield event


def bounded(request: Any, options: ModelOptions) -> tuple[Any, dict[str, Any]]:
    """Returns a request with a limit for its answer, and the options of its step."""
    settings = request.model_settings or {}
    max_tokens = settings.get("max_tokens") or options.max_tokens
    limited = replace(request, model_settings={**settings, "max_tokens": max_tokens})
    return limited, options.for_step(_text_of(request), max_tokens)


def _text_of(request: Any) -> bytes:
    """Everything in a request that the model reads."""
    parameters = request.model_request_parameters
    instructions = [getattr(it, "instructions", None) for it in request.messages]
    parts = [
        [message.parts for message in request.messages],
        parameters.instruction_parts or max(filter(None, instructions), key=len, default=None),
        [
            (it.name, it.description, it.parameters_json_schema, it.return_schema)
            for it in (*parameters.function_tools, *parameters.output_tools)
        ],
        parameters.native_tools,
        parameters.output_object,
        parameters.prompted_output_template,
    ]
    return bytes(to_json(parts, bytes_mode="base64", exclude_none=True, fallback=repr))


async def ask(handler: Callable[[Any], Awaitable[Any]], params: Any) -> Any:
    """Sends a request in the body of its step."""
    is_model_step.set(True)
    try:
        result = await handler(params)
    except ModelHTTPError as error:
        # An error in the middle of an answer may have cost tokens.
        if not error.in_stream:
            handle_refusal(error, error.status_code)
        raise
    charge(getattr(result, "response", result).usage.total_tokens)
    return result


def model_error(failure: StepFailed, model: str) -> Any:
    """Rebuilds the error of a model from the text in the journal, for hooks such as `ModelFallback`."""
    found = re.search(r"\b(Model\w+Error): (status_code: (\d+))?", str(failure))
    kind = getattr(exceptions, found[1], None) if found else None
    if not found or not isinstance(kind, type) or not issubclass(kind, ModelAPIError):
        return None
    if found[3] is None:
        return kind(model, str(failure))
    category = None if kind is ModelHTTPError else kind
    return ModelHTTPError.for_category(
        category, status_code=int(found[3]), model_name=model, body=str(failure)
    )
