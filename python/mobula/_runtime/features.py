"""Requests to the other features of a node, such as pipelines and services."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from typing import Any

from .env import Env, number_of
from .frames import Notice, Request, frame
from .session import Handle, Outcome, Session

DONE: Outcome = Notice.READY, ()

#: What serde reads as an enum or a struct: the name of a variant, `{name: content}`, or fields.
Serialized = str | Mapping[str, object]


def ask(
    session: Session,
    feature: str,
    request: object = None,
    code: Sequence[bytes] = (),
    env: Env | None = None,
) -> Any:
    """Sends a request with some pickles, and returns its answer. An interrupt cancels it."""
    handle = send(session, feature, request, code, env)
    try:
        return json.loads(bytes(handle.answer()[0]))
    finally:
        release(handle)


def send(
    session: Session,
    feature: str,
    request: object,
    code: Sequence[bytes] = (),
    env: Env | None = None,
) -> Handle:
    """Like `ask`, but returns at once."""
    stored = [Handle(session) for _ in code]
    for handle, pickled in zip(stored, code):
        session.writer.send(frame(Request.PUT, handle.number, [pickled]))
    data = f"{feature}\0{json.dumps(request, default=os.fspath)}".encode()
    return session.ask(Request.FEATURE, data, stored, number_of(env, session))


def release(request: Handle) -> None:
    """Cancels a request, unless it has been answered."""
    request.session.pending.pop(request.number, None)
    request.session.writer.send(request.number)
