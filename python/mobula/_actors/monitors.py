"""Notices about the end of an actor."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any, NamedTuple

from .._runtime.frames import Request
from .._runtime.objects import ObjectRef, get
from .._runtime.session import Handle
from .._runtime.waiting import Deadline
from .handles import ActorHandle
from .resident import required


class Down(NamedTuple):
    """The end of one run of an actor."""

    #: A sentence, such as "process 812 on node node-1 ended with signal: 9 (SIGKILL)".
    reason: str
    #: Whether its supervisor wants to start it again. It may still give up.
    restarting: bool


def monitor(actor: ActorHandle, callback: Callable[[Down], Any] | None = None) -> ObjectRef[Down]:
    """Returns a reference that is ready when the present run of an actor has ended.

        down = mobula.monitor(counter)
        print(mobula.get(down).reason)

    Inside an actor, `callback` is called with the `Down`, between that actor's calls. A monitor reports
    once, and does not keep its actor alive. This function waits until the actor is constructed.
    """
    if not isinstance(actor, ActorHandle):
        raise TypeError(f"`monitor` takes the handle of an actor that is not keyed, not {actor!r}")
    resident = None if callback is None else required("monitor(actor, callback)")
    session, name = actor._mobula_handle.session, f"the end of {actor._mobula_actor.name}"
    result = Handle(session)
    placed = session.ask(Request.MONITOR, inputs=[actor._mobula_handle], argument=result.number)
    Deadline(None).wait_for_actor(placed, f"the start of {actor._mobula_actor.name}")
    placed.answer()
    ref: ObjectRef[Down] = ObjectRef(result, name)
    if resident is not None and callback is not None:
        tell = partial(
            resident.tell, getattr(callback, "__name__", name), lambda: callback(get(ref)), callback
        )
        # The clock holds it back until the constructor has returned.
        ref._watched().when_settled(lambda: resident.clock.at(monotonic(), tell))
    return ref


def down(text: bytes) -> Down:
    """The node writes a pickle that calls this."""
    return Down(*json.loads(text))
