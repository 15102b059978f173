"""The model calls of OpenAI's Agents SDK as steps."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import Any

from agents import (
    FunctionTool,
    ItemHelpers,
    Model,
    ModelBehaviorError,
    ModelProvider,
    ModelResponse,
    ModelTracing,
    Usage,
    UserError,
)
from agents.models.fake_id import normalize_response_id
from agents.usage import deserialize_usage, serialize_usage
from openai.types.responses import Response
from pydantic_core import to_jsonable_python

from .._durable.attempts import current_step
from .._durable.errors import Fatal, described
from ._calls import charge, handle_refusal
from ._openai_steps import Run, active_run
from ._openai_tools import check_tool

PARAMETERS = (
    "system_instructions",
    "input",
    "model_settings",
    "tools",
    "output_schema",
    "handoffs",
    "tracing",
)


class SteppedProvider(ModelProvider):  # type: ignore[misc]
    def __init__(self, provider: Any) -> None:
        self._provider = provider

    def get_model(self, model_name: str | None) -> SteppedModel:
        return SteppedModel.of(self._provider.get_model(model_name))


class SteppedModel(Model):  # type: ignore[misc]
    def __init__(self, model: Any) -> None:
        self._model = model

    @classmethod
    def of(cls, model: Any) -> SteppedModel:
        return model if isinstance(model, cls) else cls(model)

    async def get_response(self, *args: Any, **request: Any) -> Any:
        request.update(zip(PARAMETERS, args))
        if (run := active_run()) is None:
            return await self._model.get_response(**request)
        for tool in request["tools"]:
            check_tool(tool, run)
        settings, options = request["model_settings"], run.model_options
        max_tokens = settings.max_tokens or options.max_tokens
        # Most servers report the usage of a stream only on request.
        include_usage = settings.include_usage is not False
        request["model_settings"] = replace(settings, max_tokens=max_tokens, include_usage=include_usage)
        request["tracing"] = _tracing(run.config)
        stored = await run.step(
            "model", lambda: self._ask(request, run), **options.for_step(_text_of(request), max_tokens)
        )
        # Providers leave out fields that validation would demand.
        output = Response.construct(output=stored.pop("output")).output
        usage = deserialize_usage(stored.pop("usage"))
        return ModelResponse._from_provider_output(output=output, usage=usage, **stored)

    def stream_response(self, *args: Any, **request: Any) -> Any:
        if (run := active_run()) is not None:
            run.refuse("`stream_response`", "read the stream of the workflow instead")
        return self._model.stream_response(*args, **request)

    def get_default_model_settings(self) -> Any:
        return self._model.get_default_model_settings()

    def _get_request_settings(self, *args: Any, **options: Any) -> Any:
        return self._model._get_request_settings(*args, **options)

    def _supports_default_prompt_cache_key(self) -> bool:
        return bool(getattr(self._model, "_supports_default_prompt_cache_key", bool)())

    async def _ask(self, request: dict[str, Any], run: Run) -> dict[str, Any]:
        try:
            response = await self._respond(request, run.model_options.stream)
        except UserError as error:
            raise Fatal(described(error)) from error
        except Exception as error:
            # The clients of OpenAI and of LiteLLM both have this attribute.
            if isinstance(status := getattr(error, "status_code", None), int):
                handle_refusal(error, status)
            raise
        charge(response.usage.total_tokens or response.usage.input_tokens + response.usage.output_tokens)
        kept = "response_id", "request_id", "raw_usage", "checkpoint_reason", "end_turn"
        return {
            "output": [_plain(item) for item in response._ordered_output()],
            "usage": serialize_usage(response.usage),
            **{name: getattr(response, name) for name in kept},
        }

    async def _respond(self, request: dict[str, Any], streams: bool) -> Any:
        if streams:
            with suppress(NotImplementedError):
                return await _collect(self._model.stream_response(**request))
        response = await self._model.get_response(**request)
        for item in response.output if streams else ():
            if text := ItemHelpers.extract_text(item):
                current_step().write(text)
        return response


async def _collect(events: Any) -> Any:
    """Writes the text of a streamed answer to the stream of the workflow, and returns the whole answer."""
    items, last = [], None
    try:
        async for event in events:
            if event.type == "response.output_text.delta" and event.delta:
                current_step().write(event.delta)
            elif event.type == "response.output_item.done":
                items.append(event.item)
            elif event.type in ("response.completed", "response.incomplete", "response.failed"):
                last = event
    except ModelBehaviorError:
        # OpenAI's models raise this after the event that tells why, and what the call has cost.
        if last is None or last.type == "response.completed":
            raise
    if last is None:
        raise ModelBehaviorError("the answer of the model was cut off")
    response, control = last.response, getattr(last, "_agents_control", None)
    usage = (
        deserialize_usage({**_plain(response.usage), "requests": 1}) if response.usage else Usage(requests=1)
    )
    charge(usage.total_tokens)
    checkpoint_reason = getattr(control, "checkpoint_reason", None)
    if last.type == "response.incomplete" and not checkpoint_reason:
        reason = getattr(response.incomplete_details, "reason", None)
        remedy = ": raise `max_tokens`" if reason == "max_output_tokens" else ""
        raise Fatal(f"the answer of the model is incomplete ({reason}){remedy}")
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


def _text_of(request: dict[str, Any]) -> bytes:
    """Everything in a request that the model reads."""
    schema = request["output_schema"]
    parts = [
        request["system_instructions"],
        request["input"],
        request.get("prompt"),
        None if schema is None or schema.is_plain_text() else schema.json_schema(),
        [(it.tool_name, it.tool_description, it.input_json_schema) for it in request["handoffs"]],
        [
            (it.name, it.description, it.params_json_schema, it.output_json_schema)
            for it in request["tools"]
            if isinstance(it, FunctionTool)
        ],
    ]
    return json.dumps(parts, ensure_ascii=False, default=repr).encode(errors="replace")


def _plain(item: Any) -> Any:
    return item.to_dict(mode="json", warnings=False) if hasattr(item, "to_dict") else to_jsonable_python(item)


def _tracing(config: Any) -> Any:
    if config.tracing_disabled:
        return ModelTracing.DISABLED
    return ModelTracing.ENABLED if config.trace_include_sensitive_data else ModelTracing.ENABLED_WITHOUT_DATA
