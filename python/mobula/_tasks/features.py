"""Requests to the other features of a node, such as pipelines and services."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from typing import Any

from .env import Env, number_of
from .frames import Notice, Request, frame
from .session import Handle, Outcome, Session

DONE: Outcome = Notice.READY, ()


def ask(
    session: Session, feature: str, request: Any = None, code: Sequence[bytes] = (), env: Env | None = None
) -> Any:
    """Sends a request with some pickles, and returns its answer. An interrupt cancels it."""
    stored = [Handle(session) for _ in code]
    for handle, pickled in zip(stored, code):
        session.writer.send(frame(Request.PUT, handle.number, [pickled]))
    data = f"{feature}\0{json.dumps(request, default=os.fspath)}".encode()
    handle = session.ask(Request.FEATURE, data, stored, number_of(env, session))
    try:
        return json.loads(bytes(handle.answer()[0]))
    finally:
        session.pending.pop(handle.number, None)
        session.writer.send(handle.number)
