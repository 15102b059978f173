"""Watches the model calls of a graph during one attempt of a step."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langgraph.checkpoint.base import WRITES_IDX_MAP
from langgraph.constants import TAG_NOSTREAM

from .._durable.attempts import StepRun
from .._durable.errors import Fatal
from .._durable.values import packed, unpacked
from . import _checkpoint_store as store
from ._checkpointer import Checkpointer, Config, Writes, key_of, map_of


@dataclass
class Call:
    #: The tasks of the graph and of its subgraphs in which it runs, the outermost first.
    tasks: list[str]
    is_shown: bool
    text: str = ""
    used: int | None = None


class Meter(BaseCallbackHandler):  # type: ignore[misc]
    """Admits the calls that the reservation covers, counts their tokens, and streams their text."""

    raise_error = run_inline = True

    def __init__(self, step: StepRun, tokens: int | None, calls: int) -> None:
        self.step, self.tokens, self.room = step, tokens, calls
        self.calls: dict[UUID, Call] = {}
        self.has_ended = False
        # Plain functions run in threads.
        self.lock = threading.Lock()

    def on_chat_model_start(
        self,
        serialized: Any,
        prompts: Any,
        *,
        run_id: UUID,
        tags: list[str] | None = None,
        metadata: Mapping[str, Any] | None = None,
        **details: Any,
    ) -> None:
        namespace = (metadata or {}).get("langgraph_checkpoint_ns", "")
        tasks = [part.rpartition(":")[2] for part in namespace.split("|")]
        with self.lock:
            if self.has_ended:
                raise Fatal("the attempt has ended")
            if self.tokens is not None and len(self.calls) >= self.room:
                raise Fatal(f"a superstep makes more model calls than `calls={self.room}` has reserved")
            self.calls[run_id] = Call(tasks, TAG_NOSTREAM not in (tags or ()))

    on_llm_start = on_chat_model_start

    def on_llm_new_token(self, token: Any, *, run_id: UUID, chunk: Any = None, **details: Any) -> None:
        self._show(self.calls[run_id], token if chunk is None else chunk.text)

    def on_llm_end(self, response: Any, *, run_id: UUID, **details: Any) -> None:
        call = self.calls[run_id]
        answers = [choices[0] for choices in response.generations if choices]
        if not call.text:
            self._show(call, "".join(it.text for it in answers))
        usages = [getattr(getattr(it, "message", None), "usage_metadata", None) for it in answers]
        usage = next(filter(None, usages), None) or (response.llm_output or {}).get("token_usage") or {}
        call.used = usage.get("total_tokens")

    def end(self) -> None:
        """Charges the calls. One that has reported no usage counts in full."""
        with self.lock:
            self.has_ended = True
        used = [(self.tokens or 0) if it.used is None else it.used for it in self.calls.values()]
        self.step.spent("tokens", sum(used))

    def take_texts(self, task: str) -> list[str]:
        """Returns the text of a task, without that of the tasks in it which were asked for earlier."""
        with self.lock:
            calls = [call for call in self.calls.values() if task in call.tasks]
            for call in calls:
                call.tasks = []
        return [call.text for call in calls if call.text]

    def _show(self, call: Call, text: object) -> None:
        if call.is_shown and isinstance(text, str) and text:
            call.text += text
            self.step.write(str(text))


class AttemptCheckpointer(Checkpointer):
    """Stores the text of each finished task with its writes.

    Readers discard all that a failed attempt has streamed, but its finished tasks do not run again.
    """

    def __init__(self, meter: Meter) -> None:
        super().__init__()
        self.meter = meter

    async def repeat_texts(self, thread: str) -> None:
        """Streams the text of the tasks that earlier attempts have finished."""
        step = self.meter.step
        for texts in (await store.perform(store.under(map_of(thread), key_of("t", step.key, "")))).values():
            for text in unpacked(texts):
                step.write(text)

    def put_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        store.wait(self._with_texts(config, writes, task_id, task_path), "put_writes")

    async def aput_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        await store.perform(self._with_texts(config, writes, task_id, task_path))

    def _with_texts(self, config: Config, writes: Writes, task: str, path: str) -> store.Plan[None]:
        # The record of a cancellation could arrive after the thread is deleted, and would bring it back.
        if any(isinstance(value, asyncio.CancelledError) for _, value in writes):
            return
        has_finished = any(channel not in WRITES_IDX_MAP for channel, _ in writes)
        texts = self.meter.take_texts(task) if has_finished else []
        further = {key_of("t", self.meter.step.key, task): packed(texts)} if texts else {}
        yield from self._put_writes(config, writes, task, path, further)
