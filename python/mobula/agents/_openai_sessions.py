"""The session memory of OpenAI's Agents SDK as steps, so that a replay reads the history of the first run."""

from __future__ import annotations

from typing import Any

from agents import OpenAIConversationsSession
from agents.memory.session import _call_session_method
from pydantic_core import to_jsonable_python

from .._durable.attempts import current_step
from ._openai_steps import Run


class SteppedSession:
    def __init__(self, session: Any, run: Run) -> None:
        session = session._session if isinstance(session, SteppedSession) else session
        # The SDK treats these two in ways that go beyond the methods of a session.
        if isinstance(session, OpenAIConversationsSession):
            run.refuse("an `OpenAIConversationsSession`, whose calls are no steps", "pass `conversation_id`")
        if hasattr(session, "run_compaction"):
            run.refuse(
                "a session that compacts itself, since that calls a model outside the budget",
                "pass its underlying session, and call `run_compaction` in a step",
            )
        self._session: Any = session
        self._run = run
        self.session_id = session.session_id
        self.session_settings = getattr(session, "session_settings", None)

    async def get_items(self, limit: int | None = None, *, wrapper: Any = None) -> Any:
        return await self._run.step("session.get_items", lambda: self._call("get_items", wrapper, limit))

    async def add_items(self, items: list[Any], *, wrapper: Any = None) -> None:
        items = to_jsonable_python(items)

        async def add() -> None:
            # An earlier attempt may have added them just before a crash.
            if current_step().attempt == 1 or await self._call("get_items", wrapper, len(items)) != items:
                await self._call("add_items", wrapper, items)

        await self._run.step("session.add_items", add)

    async def pop_item(self, *, wrapper: Any = None) -> Any:
        return await self._run.step("session.pop_item", lambda: self._call("pop_item", wrapper), once=True)

    async def clear_session(self, *, wrapper: Any = None) -> None:
        await self._run.step("session.clear", lambda: self._call("clear_session", wrapper))

    async def _call(self, method: str, wrapper: Any, *args: Any) -> Any:
        result = await _call_session_method(getattr(self._session, method), *args, wrapper=wrapper)
        return to_jsonable_python(result)
