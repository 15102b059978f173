"""Runs a method of an entity on its stored state."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any

from .._runtime.annotations import signature_of
from .._runtime.errors import SerializationError
from .._runtime.hints import P, T
from .._runtime.poison import end_if_poisoned
from . import apps, values
from .attempts import call_anywhere
from .classes import declared_attributes, is_model
from .comparison import Use
from .entities import Entity, EntityMethod, invocation, running
from .errors import Fatal, described
from .flow import UNSTATED
from .handles import WorkflowHandle
from .kept import Kept
from .limits import RESULT_BYTES_MAX, checked_name
from .loop import log
from .step_errors import record_of
from .steps import Duration, checked_amounts, milliseconds
from .workflows import Workflow

# Besides these, a frame has to hold the state and the answer.
EFFECT_BYTES_MAX = RESULT_BYTES_MAX - (1 << 20)
# The node tells a warning from a failure by this; see `features/durable/src/status.rs`.
WARNING = "warning: "

_current: ContextVar[Transaction] = ContextVar("mobula.tx")


class Transaction:
    """What a method of an entity causes besides its new state. All of it is stored together, or none."""

    def __init__(self, entity: Entity[Any], key: str, instance: Any) -> None:
        #: The key of the entity.
        self.key = key
        self._entity, self._instance = entity, instance
        self._effects: list[dict[str, Any]] = []

    def send(self, method: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Calls a method of an entity later, exactly once, and without its result.

        Messages from one entity to another keep their order.

            mobula.tx().send(Account.at("ben").deposit, cents)
        """
        if not isinstance(method, EntityMethod):
            raise TypeError("`send` takes a method and its arguments: `send(Account.at(key).deposit, 5)`")
        self._effects.append({"Send": method.addressed(args, kwargs)})

    def remind(
        self, timer: str, delay: Duration, method: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Calls a method of this entity after `delay`, in place of an earlier timer with this name.

        A timer that becomes due while no node runs fires when one does.

            mobula.tx().remind("expiry", timedelta(days=30), self.expire)
        """
        name = getattr(method, "__name__", "")
        if getattr(method, "__self__", None) is not self._instance or name not in self._entity.methods:
            raise TypeError("`remind` takes a public method of this entity, such as `self.expire`")
        reminder = {
            "timer": checked_name(timer, "the name of a timer"),
            "delay_ms": milliseconds(delay, "delay"),
            "invocation": invocation(self._entity.methods[name], name, args, kwargs),
        }
        self._effects.append({"Remind": reminder})

    def forget(self, timer: str) -> None:
        """Cancels the timer with this name, if there is one."""
        self._effects.append({"Forget": {"timer": checked_name(timer, "the name of a timer")}})

    def start(
        self,
        workflow: Workflow[Any, Any],
        id: str,
        input: Any = UNSTATED,
        *,
        budget: Mapping[str, int] | None = None,
    ) -> None:
        """Starts a workflow, which is how an entity acts on the world.

        A workflow with this id is left as it is.
        """
        start = {"input": workflow.encode_input(input), "budget": checked_amounts(budget or {}, "budget")}
        self._effects.append({"Start": {"kind": workflow.kind, "id": workflow.at(id).id, **start}})

    def signal(self, run: WorkflowHandle[Any], name: str, value: Any = None) -> None:
        """Sends a signal to a workflow, exactly once.

        A workflow that does not exist gets it when it starts.
        """
        data = values.encode_signal(name, value)
        self._effects.append({"Signal": {"kind": run.kind, "id": run.id, "name": name, "value": data}})


def tx() -> Transaction:
    """Returns the transaction of the running method of an entity. Raises `RuntimeError` anywhere else."""
    transaction = _current.get(None)
    if transaction is None:
        raise RuntimeError("`tx` can only be called in a method of an entity")
    return transaction


async def handle(kind: str, key: str, state: bytes | None, method: str, arguments: bytes) -> dict[str, Any]:
    """Returns a `Handled` of the node's protocol."""
    try:
        return {"Done": await _run(apps.entities[kind], key, state, method, arguments)}
    except Fatal as error:
        return {"Fatal": _raised(error)}
    except BaseException as error:
        log.warning("`%s` of the %s %r has failed", method, kind, key, exc_info=error)
        end_if_poisoned(error)
        return {"Failed": _raised(error)}


def verify(kind: str, state: bytes | None, calls: list[tuple[str, bytes]]) -> str | None:
    """Says why the entity could not read this state, or begin one of these calls. No method runs.

    If they would only cause warnings, the answer begins with `WARNING`.
    """
    entity = apps.entities[kind]
    doubts: list[str] = []
    try:
        _instance(entity, state, doubts.append)
    except Exception as error:
        return str(error)
    for method, arguments in calls:
        try:
            function, named = _call_of(entity, method, arguments, doubts.append)
            signature_of(function).bind(None, **named)
        except Exception as error:
            return f"a stored message or timer calls `{method}`, but {error}"
    return f"{WARNING}a stored value {'; '.join(dict.fromkeys(doubts))}" if doubts else None


def _raised(error: BaseException) -> dict[str, Any]:
    return {"text": described(error), "exception": record_of(error)}


def _call_of(
    entity: Entity[Any], method: str, arguments: bytes, warn: values.Warn | None = None
) -> tuple[Callable[..., Any], dict[str, Any]]:
    if (function := entity.methods.get(method)) is None:
        raise LookupError(f"the code of this node has no method `{method}`")
    decode = partial(values.decode_argument, warn=warn)
    named = {
        name: _decoded(decode, bytes(data), values.annotation_of(function, name), f"`{name}`")
        for name, data in values.unpacked(arguments).items()
    }
    return function, named


async def _run(
    entity: Entity[Any], key: str, state: bytes | None, method: str, arguments: bytes
) -> dict[str, Any]:
    function, named = _call_of(entity, method, arguments)
    instance, kept = _instance(entity, state)
    transaction = Transaction(entity, key, instance)
    outer_transaction, outer_entity = _current.set(transaction), running.set((entity.kind, key))
    try:
        result = await call_anywhere(partial(function, instance, **named))
    finally:
        # Later messages inherit the context of this task.
        _current.reset(outer_transaction)
        running.reset(outer_entity)
    answer = values.encode(result, values.annotation_of(function, "return"), f"the result of `{method}`")
    if len(values.packed(transaction._effects)) > EFFECT_BYTES_MAX:
        raise ValueError(f"`{method}` sends more than {EFFECT_BYTES_MAX} bytes at once")
    new_state = _new_state(entity, state, instance, kept)
    return {"answer": answer, "state": new_state, "effects": transaction._effects}


def _decoded(decode: Callable[[bytes, Any], T], data: bytes, kind: Any, what: str) -> T:
    try:
        return decode(data, kind)
    except Exception as error:
        raise SerializationError(f"{what} is {values.problem_of(error, kind)}") from None


def _instance(
    entity: Entity[Any], stored: bytes | None, warn: values.Warn | None = None
) -> tuple[Any, Kept | None]:
    if stored is None:
        return values.default_state(entity.cls), None
    return _decoded(partial(values.decode_state, warn=warn), stored, entity.cls, "the stored state")


def _new_state(entity: Entity[Any], stored: bytes | None, instance: Any, kept: Kept | None) -> bytes | None:
    """None if the method has changed nothing, even if this code would store the state in another form."""
    if not is_model(entity.cls):
        known = instance.__dataclass_fields__.keys() | declared_attributes(instance.__class__).keys()
        for name in getattr(instance, "__dict__", {}).keys() - known:
            raise SerializationError(f"`self.{name}` would be lost: declare it in the class, with its type")
    state = values.encode(instance, entity.cls, "the state", kept=kept, use=Use.STATE)
    if state == stored:
        return None
    before, kept = _instance(entity, stored)
    # The method may have mended a state that could not be stored again, such as one that is too large.
    with suppress(SerializationError):
        if state == values.encode(before, entity.cls, "the state", kept=kept, use=Use.STATE):
            return None
    return state
