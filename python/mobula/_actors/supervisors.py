"""Starts actors under supervisors, finds them by their name, and ends them."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Literal, NamedTuple, TypeVar

from .._runtime import pickling, raised, sources, trial
from .._runtime.driver import current
from .._runtime.frames import INLINE_BYTES_MAX, Notice, Request, frame
from .._runtime.objects import put, store
from .._runtime.options import OF_ACTORS, Options
from .._runtime.session import Handle, Session
from .._runtime.waiting import Deadline
from .handles import ActorHandle, Description, attach
from .keyed import KeyedHandle
from .listing import name_of
from .specs import ActorSpec


class _Default(int):
    """A limit that the program has not stated."""


# The default of supervisors, and of actors that keep their state.
RESTARTS_DEFAULT, PERIOD_DEFAULT_S = _Default(5), _Default(60)
# A detached supervisor with this period pauses when it gives up; see `cluster/node/src/trees/stored_spec.rs`.
PAUSING_PERIOD_S = 60.000000001
NO_SUCH_ACTOR = "no actor has the name"
STRATEGIES = {"one_for_one": "OneForOne", "one_for_all": "OneForAll", "rest_for_one": "RestForOne"}

Result = TypeVar("Result")


class Supervisor(Mapping[str, ActorHandle]):
    """The handles of the children of a supervisor, by their ids.

    It stops when no handle to any child is left, unless it has a name or is detached.
    """

    def __init__(self, children: Mapping[str, ActorHandle]) -> None:
        self._children = dict(children)

    def __getitem__(self, child: str) -> ActorHandle:
        return self._children[child]

    def __iter__(self) -> Iterator[str]:
        return iter(self._children)

    def __len__(self) -> int:
        return len(self._children)

    def __repr__(self) -> str:
        return f"Supervisor({', '.join(self._children)})"


class Rules(NamedTuple):
    """What a supervisor does when a child ends; see `features/tasks/src/actors/python/blueprint.rs`."""

    strategy: str
    restarts: int
    period: float | None
    is_temporary: bool = False
    is_group: bool = False
    reservation: int | None = None

    @classmethod
    def of(cls, spec: ActorSpec, strategy: str = "one_for_one") -> Rules:
        """Returns the rules that the options of an actor state."""
        restarts, period = spec._options.restarts, spec._options.period
        if restarts is None and (spec._keeps_state or period is not None):
            restarts, period = RESTARTS_DEFAULT, period or PERIOD_DEFAULT_S
        return cls(STRATEGIES[strategy], restarts or 0, period, not restarts and not spec._keeps_state)


def supervise(
    children: Mapping[str, ActorSpec],
    *,
    strategy: Literal["one_for_one", "one_for_all", "rest_for_one"] = "one_for_one",
    restarts: int = RESTARTS_DEFAULT,
    period: float | None = PERIOD_DEFAULT_S,
    name: str | None = None,
    detached: bool = False,
) -> Supervisor:
    """Starts several actors under one supervisor, and returns their handles.

        shop = mobula.supervise({"stock": Stock.spec(), "till": Till.spec(0)}, strategy="rest_for_one")
        shop["till"].sell.remote("tea")

    When a child crashes, the supervisor restarts that child, all children, or that child and those after
    it. After more than `restarts` crashes within `period` seconds it gives up, and all children end. These
    two, `name` and `detached` take the place of the children's own options of the same name. A detached
    supervisor of actors with state only pauses, unless you pass one of the two.

    With a `name`, `mobula.lookup("shop/till")` finds a child. Raises `ValueError` if the name is taken.
    """
    given = {"restarts": restarts, "period": period, "name": name, "detached": detached}
    options = Options().updated(OF_ACTORS, given)
    if strategy not in STRATEGIES:
        raise ValueError(f"`strategy` must be one of {', '.join(STRATEGIES)}, not {strategy!r}")
    if not isinstance(children, Mapping) or not children:
        raise TypeError("`supervise` takes at least one child by its id, such as {'till': Till.spec(0)}")
    for child, spec in children.items():
        if not isinstance(spec, ActorSpec):
            raise TypeError(f"the child {child!r} must be the result of `Class.spec(...)`, not {spec!r}")
        if not isinstance(child, str) or not child or "/" in child:
            raise ValueError(f"the id of a child must be a text without a slash, not {child!r}")
        if spec._options.name is not None or (spec._options.detached and not detached):
            raise ValueError(f"pass `name` and `detached` to `supervise`, and not to its child {child!r}")
    return start(children, Rules(STRATEGIES[strategy], restarts, period), options, Supervisor)


def lookup(name: str) -> Any:
    """Returns the actor, supervisor or group with this name anywhere in the cluster.

    The child of a supervisor has the name `supervisor/child`. This also finds the actors that Rust programs
    have exposed. Raises `LookupError` if there is none.
    """
    session = current()
    # A detached actor may have seemed dead while this node was cut off.
    attach.cache_clear()
    found = _find(session, name)
    if found is None and "/" in name:
        parent, _, child = name.rpartition("/")
        supervisor = _find(session, parent)
        found = supervisor.get(child) if isinstance(supervisor, Supervisor) else None
    if found is None:
        private = "this program has found no cluster, and has a private node"
        ended = "a named actor ends with the program that has started it, unless it is detached"
        trial.note_missing_actor(name)
        raise LookupError(f"{NO_SUCH_ACTOR} {name!r}: {private if session.is_private else ended}")
    return found


def kill(
    actor: ActorHandle | KeyedHandle | Supervisor | Iterable[ActorHandle], *, restart: bool = False
) -> None:
    """Ends an actor, or all actors of a supervisor or a group. Unanswered calls raise `ActorDiedError`.

    With `restart`, one actor crashes instead, so it starts again if it has restarts left. A keyed actor then
    gives up the call that it is stuck in, and goes on with the next call from its last stored state.
    """
    if isinstance(actor, Iterable) and not isinstance(actor, str) and not restart:
        for child in reversed([*(actor.values() if isinstance(actor, Supervisor) else actor)]):
            kill(child)
        return
    if isinstance(actor, KeyedHandle):
        if not restart:
            raise TypeError("a key cannot end for good: pass `restart=True`, or let it call `exit_actor`")
        actor._mobula_keys.kill(actor._mobula_key)
        return
    if not isinstance(actor, ActorHandle):
        takes = "with `restart` takes one actor" if restart else "takes an actor, a supervisor or a group"
        raise TypeError(f"`kill` {takes}, not {actor!r}")
    handle, address = actor._mobula_handle, actor._mobula_actor.address
    session = handle.session
    if restart:
        session.ask(Request.CRASH, inputs=[handle]).answer()
        return
    handle.mark_read()
    session.unread.killed.add(handle.number)
    if address is not None:
        session.ask(Request.KILL_DETACHED, address).answer()
    session.writer.send(frame(Request.CANCEL, handle.number))


def start(
    specs: Mapping[str, ActorSpec],
    rules: Rules,
    options: Options,
    wrap: Callable[[dict[str, ActorHandle]], Result],
) -> Result:
    """Starts a supervisor. `wrap` makes the result, which `lookup` returns too, of its children's handles."""
    session, handles, children, stored = current(), {}, [], []
    name = options.name or f"{next(iter(specs.values()))._code.name}-{os.urandom(4).hex()}"
    is_awaited = options.detached and options.waits
    has_default_limit = isinstance(rules.restarts, _Default) and isinstance(rules.period, _Default)
    if options.detached and has_default_limit and any(spec._keeps_state for spec in specs.values()):
        rules = rules._replace(period=PAUSING_PERIOD_S)
    for child, spec in specs.items():
        secret = list(os.urandom(16))
        address = json.dumps({"name": name, "child": child, "secret": secret}).encode()
        actor = spec._describe(address if options.detached else None)
        stored.append(spec._store(session, actor, can_restart=not rules.is_temporary))
        plan, *inputs = session.numbers_of(stored[-1])
        handle = Handle(session)
        handles[child] = ActorHandle(None if is_awaited else handle, actor)
        numbers = {"number": handle.number, "plan": plan, "inputs": inputs}
        children.append(
            {"id": child, "secret": secret, **numbers, "facts": _facts(actor, options, name, child)}
        )
    result, request = wrap(handles), {"rules": rules._asdict(), "children": children}
    if options.detached:
        _start_detached(session, name, {**request, "is_unawaited": not is_awaited}, result)
    else:
        session.writer.send(frame(Request.SPAWN, 0, [_encode(request)]))
    for started in () if is_awaited else handles.values():
        # A failure of the constructor is reported unless somebody calls the actor.
        started._mobula_handle.name = started._mobula_actor.name
        session.writer.send(frame(Request.WATCH, session.expect(started._mobula_handle).number))
    if options.name is not None and not options.detached:
        named = [put(result)._handle, *(started._mobula_handle for started in handles.values())]
        if not session.ask(Request.NAME, _encode([name, [*handles]]), named, options.weak_name).answer()[0]:
            kill(list(handles.values()))
            raise _taken(name)
    return result


def _facts(actor: Description, options: Options, supervisor: str, child: str) -> dict[str, Any]:
    """Returns what `list_actors` learns from the creator of an actor."""
    facts: dict[str, Any] = {"key": actor.key.hex(), "class": actor.name}
    if options.detached:
        facts["detached"] = [supervisor, child]
    elif options.name is not None:
        facts["name"] = name_of(supervisor, child)
    return facts


def _start_detached(session: Session, name: str, request: dict[str, Any], result: object) -> None:
    from .._runtime.late_imports import completed

    setup = session.setup._replace(snapshots=sources.for_keeping(completed(sources.snapshot())))
    files = [store(session, ([pickling.standalone(it, name)], ())) for it in (setup, result)]
    answer = session.ask(Request.SPAWN, _encode({**request, "detached": [name, *session.numbers_of(files)]}))
    Deadline(None).wait(answer, f"the start of {name}")
    assert answer.outcome is not None
    if answer.outcome[0] == Notice.RAISED:
        raise raised.unpack(answer.outcome[1][0][0])
    if not answer.answer()[0]:
        raise _taken(name)


def _encode(request: object) -> bytes:
    data = json.dumps(request, separators=(",", ":")).encode()
    if len(data) > INLINE_BYTES_MAX:
        raise ValueError("these actors are too many for one supervisor: use several")
    return data


def _find(session: Session, name: str) -> Any:
    value = session.ask(Request.LOOKUP, name.encode()).answer()
    return pickling.loads(value) if len(value[0]) else None


def _taken(name: str) -> ValueError:
    return ValueError(f"the name {name!r} is taken: use `mobula.lookup`, or kill that actor first")
