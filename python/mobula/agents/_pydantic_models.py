"""The model calls of Pydantic AI: their cost, their text in the stream, and their errors."""

from __future__ import annotations

import copy
import re
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from typing import Any

from pydantic_ai import (
    ModelAPIError,
    ModelHTTPError,
    PartDeltaEvent,
    PartStartEvent,
    TextPart,
    TextPartDelta,
    UserError,
    UserPromptPart,
    exceptions,
)
from pydantic_ai.durable_exec import is_non_retryable
from pydantic_ai.models.fallback import FallbackModel, ResponseRejected
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_core import to_json

from .._durable.errors import StepFailed, leaves
from .._durable.providers import Failure, ModelOptions, TextWriter, check_finish, joined
from ._calls import Bill, own_limit

#: Is set in the step of a model call, and not in that of a tool, whose own agents are left as they are.
current_bill: ContextVar[Bill | None] = ContextVar("mobula.bill", default=None)

# These models of Pydantic AI give a finished stream no finish reason.
WITHOUT_REASON = ("pydantic_ai.models.function", "pydantic_ai.models.test")


class ServingModel(WrapperModel):  # type: ignore[misc]
    """The model in the body of a step. It streams each answer, if that does not change the result."""

    def __init__(self, wrapped: Any, options: ModelOptions, bill: Bill) -> None:
        super().__init__(wrapped)
        self._options, self._bill = options, bill

    async def request(self, messages: Any, model_settings: Any, model_request_parameters: Any) -> Any:
        request, model = (messages, model_settings, model_request_parameters), self._metered(self.wrapped)
        async with AsyncExitStack() as stack:
            stream = await self._open(stack, model, request)
            if stream is not None:
                async for _ in writing_text(stream):
                    pass
        response = await model.request(*request) if stream is None else stream.get()
        if stream is None and self._options.stream:
            TextWriter().write(response.text or "")
        return response

    def request_stream(self, *args: Any, **options: Any) -> Any:
        return self._metered(self.wrapped).request_stream(*args, **options)

    async def _open(self, stack: AsyncExitStack, model: Any, request: tuple[Any, ...]) -> Any:
        inner = _unwrapped(self.wrapped)
        # A `FallbackModel` judges only whole answers.
        if not self._options.stream or isinstance(inner, FallbackModel):
            return None
        if isinstance(inner, FunctionModel) and inner.stream_function is None:
            return None
        try:
            return await stack.enter_async_context(model.request_stream(*request))
        except NotImplementedError:
            return None

    def _metered(self, model: Any) -> Any:
        """Each model of a fallback has its own limit, and is paid even if its answer is rejected."""
        if not isinstance(_unwrapped(model), FallbackModel):
            return _MeteredModel(model, self._options.max_tokens, self._bill)
        copied = copy.copy(model)
        if isinstance(model, FallbackModel):
            copied.models = [self._metered(it) for it in model.models]
        else:
            copied.wrapped = self._metered(model.wrapped)
        return copied


class _MeteredModel(WrapperModel):  # type: ignore[misc]
    """Limits each request, and adds it to the bill."""

    def __init__(self, wrapped: Any, max_tokens: int, bill: Bill) -> None:
        super().__init__(wrapped)
        self._max_tokens, self._bill = max_tokens, bill

    async def request(self, messages: Any, model_settings: Any, model_request_parameters: Any) -> Any:
        try:
            response = await self.wrapped.request(
                messages, self._limited(model_settings), model_request_parameters
            )
        except Exception as error:
            self._add_failure(error)
            raise
        self._bill.add(response.usage.total_tokens)
        return response

    @asynccontextmanager
    async def request_stream(
        self, messages: Any, model_settings: Any, model_request_parameters: Any, run_context: Any = None
    ) -> AsyncIterator[Any]:
        request = messages, self._limited(model_settings), model_request_parameters
        try:
            async with self.wrapped.request_stream(*request, run_context) as stream:
                yield stream
        except Exception as error:
            self._add_failure(error)
            raise
        is_whole = _is_whole(stream)
        # Other providers than OpenAI report a part of the usage before the answer.
        self._bill.add(
            stream.usage.total_tokens if is_whole or getattr(stream, "_usage_received", False) else 0
        )
        check_finish("stop" if is_whole else None)

    def _limited(self, stated: Any) -> dict[str, Any]:
        settings = dict(stated or {})
        self._bill.imposed_limit = None if _own_limit(self.wrapped, settings) else self._max_tokens
        if self._bill.imposed_limit:
            settings["max_tokens"] = self._max_tokens
        # With the retries of the client, one attempt would pay for several requests.
        if "max_retries" not in {*_unwrapped(self.wrapped)._unsupported_settings(), *(self.settings or ())}:
            settings.setdefault("max_retries", 0)
        return settings

    def _add_failure(self, error: Exception) -> None:
        self._bill.add_failure(error, is_unsent=isinstance(error, (UserError, NotImplementedError)))


async def writing_text(events: AsyncIterable[Any]) -> AsyncIterator[Any]:
    """Passes the events on, and writes their text to the stream of the workflow."""
    writer = TextWriter()
    async for event in events:
        if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
            writer.write(event.part.content)
        elif isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
            writer.write(event.delta.content_delta)
        yield event


def step_options(request: Any, model: Any, options: ModelOptions) -> dict[str, Any]:
    """The options of the step that sends a request to this model."""
    limits = [_own_limit(it, request.model_settings) or options.max_tokens for it in _candidates(model)]
    return options.for_step(_text_of(request), max(limits))


def inputs_of(request: Any) -> tuple[list[str], int]:
    """The latest prompt, and the length of the history, which grows if a recorded answer is now rejected."""
    parts = [it for message in request.messages for it in message.parts if isinstance(it, UserPromptPart)]
    content = parts[-1].content if parts else ()
    texts = [content] if isinstance(content, str) else [it for it in content if isinstance(it, str)]
    return joined(texts), len(request.messages)


async def ask(handler: Callable[[Any], Awaitable[Any]], params: Any, reserved: int) -> Any:
    """Sends a request in the body of its step."""
    current_bill.set(bill := Bill(reserved))
    with bill.attempt(is_final):
        result = await handler(params)
    response = getattr(result, "response", result)
    check_finish(response.finish_reason or "stop", bill.imposed_limit)
    _join_characters(response)
    return result


async def compact(handler: Callable[[Any], Awaitable[Any]], params: Any, reserved: int) -> Any:
    """Compacts a history in the body of its step. Pydantic AI does not wrap the model for that."""
    bill = Bill(reserved)
    with bill.attempt(is_final):
        try:
            response = await handler(params)
        except Exception as error:
            bill.add_failure(error, is_unsent=isinstance(error, UserError))
            raise
    bill.add(response.usage.total_tokens)
    return response


def model_error(failure: StepFailed, model: str) -> ModelAPIError | None:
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


def is_final(error: BaseException) -> bool:
    """Whether another attempt would be in vain. An empty or unreadable answer may have been cut off."""
    if len(parts := leaves(error)) > 1 or parts[0] is not error:
        return all(is_final(it) or Failure.of(it).is_final for it in parts)
    if isinstance(error, ModelAPIError):
        return isinstance(error, UserError)
    return isinstance(error, ResponseRejected) or bool(is_non_retryable(error))


def _unwrapped(model: Any) -> Any:
    return _unwrapped(model.wrapped) if isinstance(model, WrapperModel) else model


def _candidates(model: Any) -> list[Any]:
    if isinstance(inner := _unwrapped(model), FallbackModel):
        return [it for member in inner.models for it in _candidates(member)]
    return [model]


def _own_limit(model: Any, settings: Any) -> int | None:
    merged = {**(getattr(model, "settings", None) or {}), **(settings or {})}
    return own_limit(merged.get("extra_body"), merged)


def _is_whole(stream: Any) -> bool:
    """Whether the provider has ended the answer. Pydantic AI takes the end of the connection for that."""
    response, module = stream.get(), type(stream).__module__
    if hasattr(stream, "_has_finish_reason"):
        return bool(stream._has_finish_reason or response.finish_reason == "content_filter")
    if response.finish_reason or "finish_reason" in (response.provider_details or ()):
        return True
    has_reasons = module.startswith("pydantic_ai.models.") and module not in WITHOUT_REASON
    return bool(response.state == "suspended" or not has_reasons)


def _join_characters(response: Any) -> None:
    for part in response.parts:
        for name in "content", "args":
            if isinstance(text := getattr(part, name, None), str):
                setattr(part, name, joined(text))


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
