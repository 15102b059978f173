"""Offers entities, actors and workflows as MCP tools, and calls such tools as steps.

`docs/guides/agents/mcp.md` of Mobula is the manual.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any
from urllib.parse import urlsplit

try:
    from mcp.types import CallToolResult

    from ._mcp import client, server, tools
except ImportError as error:
    raise ImportError(f"this module needs the MCP SDK ({error}): pip install 'mobula[mcp]'") from error

from ._actors.actors import ActorClass
from ._actors.handles import ActorHandle
from ._durable.entities import Entity
from ._durable.errors import leaving_in_doubt
from ._durable.flow import current_flow
from ._durable.steps import Duration, checked_amounts, milliseconds
from ._durable.workflows import Workflow

__all__ = ["Offer", "app", "call", "offer"]

RETRIES_DEFAULT = 10


class Offer:
    """The tools of one entity, actor or workflow, as `offer` returns them for `app`."""

    def __init__(self, offered: list[tools.Tool]) -> None:
        self._tools = offered

    def __repr__(self) -> str:
        return f"Offer({', '.join(tool.name for tool in self._tools)})"


def app(
    *targets: Entity[Any] | ActorClass[Any, Any] | Workflow[Any, Any] | Offer,
    name: str = "mobula",
    path: str = "/mcp",
    hosts: Collection[str] = (),
) -> Any:
    """Returns an ASGI application that offers entities, actors and workflows as tools at `path`.

    It keeps no sessions, so any replica can answer, and it checks no credentials. `hosts` are the names under
    which clients reach it besides the names of loopback. See `offer` for the tools and their options. Raises
    `ValueError` if two tools have the same name.

        app = mobula.mcp.app(Account, refund, mobula.mcp.offer(Counter, actor="counter"))
    """
    named: dict[str, tools.Tool] = {}
    for target in targets:
        for tool in (target if isinstance(target, Offer) else offer(target))._tools:
            if named.setdefault(tool.name, tool) is not tool:
                raise ValueError(f"two tools have the name `{tool.name}`: use `offer(..., name=)`")
    if not named:
        raise TypeError("`app` needs an entity, an actor or a workflow")
    if not path.startswith("/"):
        raise ValueError(f"`path` must begin with a slash, unlike {path!r}")
    return server.application(name, named, path, _names(hosts, "hosts"))


def offer(
    target: Entity[Any] | ActorClass[Any, Any] | Workflow[Any, Any],
    *,
    name: str | None = None,
    methods: Collection[str] | None = None,
    read_only: Collection[str] = (),
    actor: str | ActorHandle | None = None,
    budget: Mapping[str, int] | None = None,
    signals: Mapping[str, Any] | None = None,
    cancel: bool = False,
) -> Offer:
    """Chooses the tools of a target. Their names begin with `name`, by default that of its class or function.

    Each public method of an entity or an actor whose parameters and result have types becomes a tool, unless
    `methods` lists only some. Clients may repeat the methods in `read_only`. Callers pass the `key` of an
    entity or a keyed actor, unless `actor` is the name or the handle of the one actor that gets all calls.

    A workflow becomes `NAME_start`, whose runs get the `budget`, and `NAME_status`. `signals` maps names to
    types and adds a tool for each, and `cancel` adds `NAME_cancel`. Raises `TypeError` for an option that
    does not act on the target, and for a type without a form in JSON.

        mobula.mcp.offer(refund, budget={"tokens": 20_000}, signals={"clerk": bool})
    """
    if isinstance(target, Workflow):
        _refuse(target, methods=methods, read_only=read_only or None, actor=actor)
        budget = checked_amounts(budget or {}, "budget")
        return Offer(list(tools.of_workflow(target, name, budget, signals or {}, cancel)))
    if isinstance(target, ActorHandle):
        raise TypeError("a handle does not know the types of its methods: use `offer(Class, actor=handle)`")
    if not isinstance(target, (Entity, ActorClass)):
        raise TypeError(f"tools are made of entities, classes of actors and workflows, not of {target!r}")
    _refuse(target, budget=budget, signals=signals, cancel=cancel or None)
    if isinstance(target, Entity):
        _refuse(target, actor=actor)
    if actor is not None and not isinstance(actor, (str, ActorHandle)):
        raise TypeError(f"`actor` must be the name or the handle of an actor, not {actor!r}")
    methods = None if methods is None else _names(methods, "methods")
    return Offer(list(tools.of_class(target, name, actor, methods, _names(read_only, "read_only"))))


async def call(
    url: str,
    name: str,
    arguments: Mapping[str, Any] | None = None,
    *,
    headers: Mapping[str, str] | None = None,
    timeout: Duration = 300,
    retries: int | None = None,
) -> CallToolResult:
    """Calls a tool over HTTP and returns the SDK's result, whose `is_error` says if the tool has failed.

    In a workflow, this is a step with `once` unless the tool declares itself read-only or idempotent. A call
    that has certainly not arrived is tried again `retries` times (10), and then raises `StepFailed`, as does
    one that the server turns away. After any other failure, a `once` step is in doubt. `timeout` limits each
    attempt. Anywhere else, the call is sent once, and raises `mobula.Fatal` if it is refused before the tool
    could run, or else the error of the SDK. Both leave a `once` step around the call in doubt.

        result = await mobula.mcp.call(url, "Account_deposit", {"key": "anna", "cents": 5})
        print(result.structured_content)
    """
    if urlsplit(url).scheme not in ("http", "https"):
        raise ValueError("the URL of an MCP server must begin with http:// or https://")
    request = client.Call(url, name, arguments or {}, headers or {}, milliseconds(timeout, "timeout") / 1_000)
    if (flow := current_flow()) is not None:
        retries = RETRIES_DEFAULT if retries is None else retries
        # This refuses an invalid number.
        flow.options(retries=retries)
        return CallToolResult.model_validate(await request.as_steps(flow, retries))
    if retries is not None:
        raise TypeError("`retries` acts only in the code of a workflow")
    with leaving_in_doubt():
        return CallToolResult.model_validate(await request.send())


def _refuse(target: object, **options: object) -> None:
    for option, value in options.items():
        if value is not None:
            raise TypeError(f"the option `{option}` does not act on {target!r}")


def _names(names: Collection[str], option: str) -> list[str]:
    if isinstance(names, str) or not all(isinstance(it, str) for it in names):
        raise TypeError(f"`{option}` must be a list of strings, not {names!r}")
    return list(names)
