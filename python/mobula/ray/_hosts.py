"""Makes the class that Mobula runs for an actor, whose methods forward to the user's instance."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from types import FunctionType
from typing import Any, NamedTuple

from .._actors.actors import is_generator
from .._runtime.signatures import Parameters, parameters_of_method
from ._running import BUILT_IN, Host, call_async_method, call_in_lane, call_method

# What `ray.method` sets on a function.
OPTIONS_ATTRIBUTE = "__ray_options__"
# The options of an actor that its host depends on.
OF_HOSTS = frozenset({"concurrency_groups", "max_pending_calls"})


class Method(NamedTuple):
    """What a handle knows about a method."""

    parameters: Parameters | None = None
    is_generator: bool = False
    options: Mapping[str, Any] = {}
    #: Wraps the function that takes the `args` and `kwargs` of a call, and queues it.
    decorator: Callable[..., Any] | None = None


class Notes(NamedTuple):
    """What every handle of the actor carries."""

    methods: Mapping[str, Method]
    concurrency_groups: frozenset[str]
    #: How many unfinished calls a handle may have. With 0, there is no limit.
    pending_max: int = 0
    #: Whether later calls to a concurrent actor may begin while a call waits for an argument.
    allows_overtaking: bool = True


def host_of(target: type, class_options: Mapping[str, Any]) -> type:
    groups = frozenset(class_options.get("concurrency_groups", ()))
    methods = dict.fromkeys(BUILT_IN, Method())
    for name, member in _members(target).items():
        options = getattr(member, OPTIONS_ATTRIBUTE, {})
        decorator = getattr(member, "__ray_invocation_decorator__", None)
        methods[name] = Method(parameters_of_method(target, name), is_generator(member), options, decorator)
    pending_max = max(class_options.get("max_pending_calls", 0), 0)
    kinds = {"is_async": is_async(target), "has_lanes": bool(groups)}
    body: dict[str, Any] = {host_name(name): _forwarder(name, **kinds) for name in methods}
    body.update(__ray_class__=target, __ray_is_async__=kinds["is_async"])
    body.update(__mobula_notes__=Notes(methods, groups, pending_max))
    return type(target.__name__, (Host,), body)


def host_name(name: str) -> str:
    """A method such as `__del__` or `__getattr__` must not act on the host."""
    return f"ray{name}" if name.startswith("__") and name != "__call__" else name


def is_async(target: type) -> bool:
    members = _members(target).values()
    return any(inspect.iscoroutinefunction(it) or inspect.isasyncgenfunction(it) for it in members)


def _members(target: type) -> dict[str, Any]:
    return {
        name: member
        for name, member in inspect.getmembers(target, callable)
        if not name.startswith("__")
        or (isinstance(member, FunctionType) and name not in ("__init__", "__new__"))
    }


def _forwarder(name: str, *, is_async: bool, has_lanes: bool) -> Callable[..., Any]:
    def forward(host: Any, /, *args: Any, **kwargs: Any) -> Any:
        return call_method(host._ray_instance, name, args, kwargs)

    async def forward_async(host: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await call_async_method(host._ray_instance, name, args, kwargs)

    async def forward_to_lane(host: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await call_in_lane(host, name, args, kwargs)

    return forward_to_lane if has_lanes else forward_async if is_async else forward
