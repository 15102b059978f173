"""Makes tools of entities, actors and workflows."""

from __future__ import annotations

import asyncio
import inspect
import re
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any, Optional

from mcp import types
from pydantic import ConfigDict, Field, PydanticUserError, create_model

from .._actors.actors import ActorClass, lookup
from .._actors.handles import ActorHandle, is_generator
from .._durable.entities import Entity
from .._durable.values import annotation_of
from .._durable.workflows import Workflow
from .._runtime.annotations import annotations_of, signature_of

NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")
REQUIRED = inspect.Parameter.empty
NAMED = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)
STATUSES = "running, waiting, failing, stuck, completed, failed or cancelled"

#: The type and the default of each parameter.
Parameters = Mapping[str, tuple[Any, Any]]


class Tool:
    """A coroutine function that takes a dict of arguments, with the schemas of the arguments and of its
    result.
    """

    def __init__(
        self,
        name: str,
        description: str,
        parameters: Parameters,
        results: Mapping[str, Any],
        function: Callable[[dict[str, Any]], Awaitable[Mapping[str, Any]]],
        **hints: bool,
    ) -> None:
        if not NAME.fullmatch(name):
            raise ValueError(f"a tool's name has up to 64 letters, digits, `_` and `-`, unlike {name!r}")
        self.name, self.function = name, function
        try:
            self.arguments = _model(name, parameters)
            self.results = _model(f"{name}_result", {field: (it, REQUIRED) for field, it in results.items()})
            self.listing = types.Tool(
                name=name,
                description=description,
                input_schema=self.arguments.model_json_schema(),
                output_schema=self.results.model_json_schema(mode="serialization"),
                annotations=types.ToolAnnotations(**hints),
            )
        except PydanticUserError as error:
            raise TypeError(f"a type of the tool `{name}` has no form in JSON: {error.message}") from None

    def parse(self, text: str) -> dict[str, Any]:
        """Returns the arguments that were given. Raises pydantic's `ValidationError`."""
        parsed, fields = self.arguments.model_validate_json(text), self.arguments.model_fields
        return {fields[name].alias: getattr(parsed, name) for name in parsed.model_fields_set}

    def render(self, results: Mapping[str, Any]) -> Any:
        return self.results.model_validate(results).model_dump(mode="json", by_alias=True)


def of_class(
    target: Entity[Any] | ActorClass[Any, Any],
    name: str | None,
    actor: str | ActorHandle | None,
    methods: Collection[str] | None,
    read_only: Collection[str],
) -> Iterator[Tool]:
    cls = target.cls if isinstance(target, Entity) else target._code.target
    members = target.methods if isinstance(target, Entity) else {it: _member(cls, it) for it in dir(cls)}
    typed = [method for method, it in members.items() if method[0] != "_" and _is_typed(it)]
    chosen = typed if methods is None else list(methods)
    for method in (*chosen, *read_only):
        if method not in typed or method not in chosen:
            raise ValueError(
                f"{method!r} is not among the typed methods of `{cls.__name__}` that are offered"
            )
    if not chosen:
        raise ValueError(f"`{cls.__name__}` offers no method whose parameters and result all have types")
    for method in chosen:
        function = members[method]
        parameters = {it.name: (annotation_of(function, it.name), it.default) for it in _parameters(function)}
        key = None
        if actor is None:
            key = "key"
            while key in parameters:
                key += "_"
            parameters = {key: (str, REQUIRED), **parameters}
        which = f"`{key}` says which {cls.__name__} is meant." if key else ""
        yield Tool(
            f"{name or cls.__name__}_{method}",
            f"{inspect.getdoc(function) or ''}\n\n{which}".strip(),
            parameters,
            {"result": annotation_of(function, "return")},
            partial(_call_method, target, actor, key, method),
            read_only_hint=method in read_only,
        )


def of_workflow(
    workflow: Workflow[Any, Any],
    name: str | None,
    budget: Mapping[str, int] | None,
    signals: Mapping[str, Any],
    cancel: bool,
) -> Iterator[Tool]:
    if workflow.function is None:
        raise TypeError(f"the tools of {workflow.kind!r} need its types, so import its function")
    name, identified = name or workflow.function.__name__, {"id": (str, REQUIRED)}
    input = {"input": (workflow.takes, workflow.parameter.default)} if workflow.parameter else {}

    async def start(arguments: dict[str, Any]) -> dict[str, Any]:
        return {"id": (await workflow.start_async(**arguments, budget=budget)).id}

    async def report(arguments: dict[str, Any]) -> dict[str, Any]:
        return (await workflow.at(arguments["id"]).status_async())._asdict()

    async def send(signal: str, arguments: dict[str, Any]) -> dict[str, Any]:
        await workflow.at(arguments["id"]).signal_async(signal, arguments["value"], key=arguments.get("key"))
        return {}

    async def stop(arguments: dict[str, Any]) -> dict[str, Any]:
        await workflow.at(arguments["id"]).cancel_async()
        return {}

    text = f"Starts the workflow under an `id` of your choice, unless that exists. Then ask `{name}_status`."
    text = f"{inspect.getdoc(workflow.function) or ''}\n\n{text}".strip()
    yield Tool(f"{name}_start", text, {**identified, **input}, {"id": str}, start, idempotent_hint=True)
    text = f"Says whether the workflow is {STATUSES}. Once it has completed, this has its output."
    results = {"status": str, "reason": str, "output": Optional[workflow.returns]}  # noqa: UP045
    yield Tool(f"{name}_status", text, identified, results, report, read_only_hint=True)
    for signal, kind in signals.items():
        text = f"Sends the signal `{signal}` to the workflow. All calls with the same `key` send it once."
        parameters = {**identified, "value": (kind, REQUIRED), "key": (str | None, None)}
        yield Tool(f"{name}_signal_{signal}", text, parameters, {}, partial(send, signal))
    if cancel:
        yield Tool(f"{name}_cancel", "Cancels the workflow.", identified, {}, stop, idempotent_hint=True)


async def _call_method(
    target: Any, actor: str | ActorHandle | None, key: str | None, method: str, arguments: dict[str, Any]
) -> dict[str, Any]:
    if key is None:
        # A name is looked up each time, since another actor may have taken it.
        handle = await asyncio.to_thread(lookup, actor) if isinstance(actor, str) else actor
    elif isinstance(target, Entity):
        return {"result": await getattr(target.at(arguments.pop(key)), method).call_async(**arguments)}
    else:
        handle = target.keyed(arguments.pop(key))
    return {"result": await getattr(handle, method).remote(**arguments)}


def _model(name: str, parameters: Parameters) -> Any:
    # With aliases, a parameter can have any name, even one that pydantic's models use themselves.
    fields: dict[str, Any] = {
        f"field_{number}": (kind, Field(... if default is REQUIRED else default, alias=parameter))
        for number, (parameter, (kind, default)) in enumerate(parameters.items())
    }
    config = ConfigDict(extra="forbid", ser_json_bytes="base64", val_json_bytes="base64")
    return create_model(name, __config__=config, **fields)


def _member(cls: type, name: str) -> Any:
    return inspect.getattr_static(cls, name, None)


def _parameters(method: Callable[..., Any]) -> list[inspect.Parameter]:
    return list(signature_of(method).parameters.values())[1:]


def _is_typed(member: Any) -> bool:
    if not inspect.isfunction(member) or is_generator(member) or "return" not in annotations_of(member):
        return False
    return all(it.kind in NAMED and it.annotation is not it.empty for it in _parameters(member))
