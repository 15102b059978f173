"""The handles of actors, and their methods with Ray's options."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from .. import api
from .._runtime.session import Handle
from .._runtime.signatures import Signature
from . import _options, _pinned, _running
from ._hosts import Method, host_name
from ._ids import ActorID
from ._missing import lacks
from ._refs import known_actors, started
from .exceptions import PendingCallsLimitExceeded


class ActorMethod:
    """A method of an actor."""

    def __init__(self, handle: api.ActorHandle, name: str, options: Mapping[str, Any]) -> None:
        handle = handle._ray_handle if isinstance(handle, ActorHandle) else handle
        actor = handle._mobula_actor
        method: Method = actor.notes.methods[name]
        self._handle, self._name = handle, name
        self._options = _options.checked({**method.options, **options}, _options.OF_METHODS)
        if (group := self._options.get("concurrency_group")) and group not in actor.notes.concurrency_groups:
            raise ValueError(f"the actor {actor.name} has no concurrency group {group!r}")
        self._signature = Signature(f"{actor.name}.{name}", method.parameters)
        native, retries = getattr(handle, host_name(name)), actor.retries
        if "max_task_retries" in self._options:
            retries = _options.count_of(self._options["max_task_retries"])
            native = native.options(retries=retries)
        self._queue = partial(_limited, native.remote, handle) if actor.notes.pending_max else native.remote
        self._decorator, self._retries = method.decorator, retries
        self._call = _options.call_of(self._options, retries, is_generator=method.is_generator)
        self._call = self._call._replace(name=self._options.get("name") or None)
        self._is_plain = self._call == _running.PLAIN and not _options.is_quiet()

    def remote(self, /, *args: Any, **kwargs: Any) -> Any:
        """Queues a call, and returns a reference, a list of them or a generator, as `num_returns` says."""
        return (self._decorator(self._submit) if self._decorator else self._submit)(args, kwargs)

    def options(self, **options: Any) -> ActorMethod:
        """Returns the same method with other options."""
        return ActorMethod(self._handle, self._name, {**self._options, **options})

    def bind(self, *args: Any, **kwargs: Any) -> Any:
        raise NotImplementedError(lacks("dag"))

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        raise TypeError(f"the methods of an actor are called with `.{self._name}.remote(...)`")

    def __reduce__(self) -> tuple[Any, ...]:
        return ActorMethod, (ActorHandle(self._handle), self._name, self._options)

    def _remote(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """The older form of `options(...).remote(...)`."""
        return self.options(**options).remote(*args or (), **kwargs or {})

    def _submit(self, args: Any, kwargs: dict[str, Any]) -> Any:
        self._signature.check(args, kwargs)
        if self._is_plain:
            return started(self._queue(*args, **kwargs))
        remote = partial(self._queue, *args, _ray_call=self._call, **kwargs)
        return _options.results(remote, self._call, self._options, self._retries)


class ActorHandle(api.ActorHandle):
    """A running actor. Mobula's own functions, such as `mobula.monitor`, take it as well."""

    def __init__(self, handle: api.ActorHandle) -> None:
        super().__init__(handle._mobula_attached, handle._mobula_actor)
        self._ray_handle = handle
        self._actor_id = self._ray_actor_id = ActorID(handle._mobula_actor.key.hex())
        known_actors.setdefault(self._actor_id, handle)

    def __getattr__(self, name: str) -> Any:
        actor = self._mobula_actor
        if name not in actor.notes.methods:
            raise AttributeError(f"the actor {actor.name} has no method {name!r}")
        method = vars(self)[name] = ActorMethod(self._ray_handle, name, {})
        return method

    def __dir__(self) -> list[str]:
        return ["__init__", *self._mobula_actor.notes.methods]

    def __repr__(self) -> str:
        return f"Actor({self._mobula_actor.name}, {self._actor_id})"

    def __reduce__(self) -> tuple[Any, ...]:
        if _pinned.is_needed_for_handles() and self._mobula_actor.address is None:
            return _pinned.reduced(self)
        return ActorHandle, (self._ray_handle,)

    def __class_getitem__(cls, actor: object) -> type[ActorHandle]:
        return cls


def _limited(remote: Callable[..., Any], handle: api.ActorHandle, /, *args: Any, **kwargs: Any) -> Any:
    """Queues a call of an actor that has `max_pending_calls`."""
    pending: set[Handle] = vars(handle).setdefault("_ray_pending", set())
    pending -= {call for call in pending.copy() if call.outcome is not None}
    if len(pending) >= handle._mobula_actor.notes.pending_max:
        name = handle._mobula_actor.name
        raise PendingCallsLimitExceeded(f"{name} has {len(pending)} unfinished calls: wait for one of them")
    ref = remote(*args, **kwargs)
    pending.add(ref._handle)
    return ref
