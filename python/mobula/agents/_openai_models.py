"""The model calls of OpenAI's Agents SDK as steps."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from agents import FunctionTool, Model, ModelProvider, ModelResponse, ModelTracing
from agents.usage import deserialize_usage
from openai.types.responses import Response

from .._durable.providers import joined
from ._calls import own_limit
from ._openai_answers import Question
from ._openai_steps import active_run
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
    def __init__(self, provider: ModelProvider) -> None:
        self._provider = provider

    def get_model(self, model_name: str | None) -> SteppedModel:
        return SteppedModel.of(self._provider.get_model(model_name))


class SteppedModel(Model):  # type: ignore[misc]
    def __init__(self, model: Model) -> None:
        self._model = model

    @classmethod
    def of(cls, model: Model) -> SteppedModel:
        return model if isinstance(model, cls) else cls(model)

    async def get_response(self, *args: Any, **request: Any) -> Any:
        request.update(zip(PARAMETERS, args))
        if (run := active_run()) is None:
            return await self._model.get_response(**request)
        for tool in request["tools"]:
            check_tool(tool, run)
        settings, options = request["model_settings"], run.model_options
        limit = own_limit(settings.extra_body, settings.extra_args) or settings.max_tokens
        # Most servers report the usage of a stream only on request.
        request["model_settings"] = replace(settings, include_usage=settings.include_usage is not False)
        request["tracing"] = _tracing(run.config)
        step_options = options.for_step(_text_of(request), limit or options.max_tokens)
        reserved, imposed_limit = step_options["reserve"]["tokens"], None if limit else options.max_tokens
        question = Question(self._model, request, options.stream, reserved, imposed_limit)
        stored = await run.step("model", question.ask, _prompt_of(request["input"]), **step_options)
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


def _prompt_of(input: Any) -> list[str]:
    """The texts in the latest message of the user."""
    messages = [{"role": "user", "content": input}] if isinstance(input, str) else input
    prompts = [it["content"] for it in messages if isinstance(it, dict) and it.get("role") == "user"]
    content = prompts[-1] if prompts else []
    texts: list[str] = joined(
        [content] if isinstance(content, str) else [it.get("text", "") for it in content]
    )
    return texts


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


def _tracing(config: Any) -> Any:
    if config.tracing_disabled:
        return ModelTracing.DISABLED
    return ModelTracing.ENABLED if config.trace_include_sensitive_data else ModelTracing.ENABLED_WITHOUT_DATA
