"""Keeps the functions in a graph that must not repeat from running twice.

Such a function runs where the graph calls it. A record in the thread says that it has begun, and later
what it has returned, so a node that runs again gets the stored result.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from hashlib import sha256
from typing import Any
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.runnables import ensure_config
from langgraph.errors import GraphInterrupt

from .._durable import apps
from .._durable.errors import denies_effect, described
from .._errors import MobulaError
from . import _checkpoint_store as store
from ._calls import current_graph_call
from ._checkpoint_attempt import AttemptCheckpointer
from ._graph_gate import Halted
from ._graph_records import (
    BEGUN,
    DONE,
    OTHER_ARGUMENTS,
    REFUSED,
    Doubt,
    Record,
    Records,
    functions,
    origin_of,
)

INTERRUPTED = "it has called `interrupt`, which belongs before the call of a `once` function"

current_guard: ContextVar[Guard] = ContextVar("mobula.graph.guard")


class Unprotected(MobulaError):
    """A `once` function was not called. This is no `Fatal`, since its caller may have had an effect."""


def guarded(function: Callable[..., Any], name: str) -> Callable[..., Any]:
    """Wraps a function, which keeps its signature and stays blocking or `async`."""
    functions[origin_of(function)] = function

    def call(*args: Any, **kwargs: Any) -> Any:
        bound, guard = partial(function, *args, **kwargs), _guard_for(name)
        return guard.call(name, bound) if guard else bound()

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        bound, guard = partial(function, *args, **kwargs), _guard_for(name)
        return await (guard.call_async(name, bound) if guard else bound())

    return wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)


class Guard(BaseCallbackHandler):  # type: ignore[misc]
    """Runs the `once` calls of one attempt. It follows the starts of nodes and tools to recognize repeats."""

    raise_error = run_inline = True

    def __init__(self, saver: AttemptCheckpointer, records: Records) -> None:
        self.saver, self.gate, self.records = saver, saver.gate, records
        self.doubt: Doubt | None = None
        #: How often each task has started, and its input.
        self.starts: Counter[str] = Counter()
        self.inputs: dict[str, Any] = {}
        self.tool_calls: dict[UUID, str] = {}
        #: The records that the current runs of the tasks have used, with the calls that did.
        self.taken: dict[str, Record] = {}
        self.running: dict[str, Future[None]] = {}
        self.tasks: list[asyncio.Task[Any]] = []
        saver.on_outcome = self._check_none_running

    def call(self, name: str, function: partial[Any]) -> Any:
        key, is_new = self._take(name, function)
        if not is_new:
            return self.records.result_of(key)
        outer = current_graph_call.set(key)
        try:
            self._block(self._claim(key))
            try:
                result = function()
            except BaseException as error:
                self._block(self._fail(key, error))
                raise
            self._block(self._succeed(key, result))
            return result
        finally:
            current_graph_call.reset(outer)
            self.running[key].set_result(None)

    async def call_async(self, name: str, function: partial[Awaitable[Any]]) -> Any:
        key, is_new = self._take(name, function)
        if not is_new:
            return self.records.result_of(key)
        self.tasks.append(task := asyncio.create_task(self._run_async(key, function)))
        task.add_done_callback(lambda it: it.cancelled() or it.exception())
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            # The call goes on, so whoever has given up on it must not report that it has failed.
            self.gate.close()
            raise Halted from None

    async def finish(self) -> None:
        """Waits for the calls that have begun."""
        if running := [it for it in list(self.running.values()) if not it.done()]:
            await asyncio.wait(map(asyncio.wrap_future, running))

    def on_chain_start(
        self,
        serialized: Any,
        inputs: Any,
        *,
        tags: list[str] | None = None,
        metadata: Mapping[str, Any] | None = None,
        **details: Any,
    ) -> None:
        if any(it.startswith("graph:step:") for it in tags or ()):
            namespace = (metadata or {}).get("langgraph_checkpoint_ns", "")
            self._restart(namespace, lambda call: call.namespace.startswith(namespace))
            self.starts[namespace] += 1
            self.inputs[namespace] = inputs

    def on_tool_start(
        self, *input: Any, run_id: UUID, tool_call_id: str | None = None, **details: Any
    ) -> None:
        namespace = (details.get("metadata") or {}).get("langgraph_checkpoint_ns", "")
        self._restart(namespace, lambda call: (call.namespace, call.call_id) == (namespace, tool_call_id))
        self.tool_calls[run_id] = tool_call_id or ""

    def _restart(self, namespace: str, is_inside: Callable[[Record], bool]) -> None:
        """Lets the code that starts again find the calls that it has made before."""
        with self.gate.lock:
            for key in [key for key, call in self.taken.items() if is_inside(call)]:
                if key in self.running and not self.running[key].done():
                    self.gate.close()
                del self.taken[key]
        self.gate.check()

    def _check_none_running(self, task: str) -> None:
        """A task that has left a call behind in a thread does not know its outcome."""
        with self.gate.lock:
            running = (self.records.known[key] for key, it in self.running.items() if not it.done())
            if any(task in it.namespace for it in running):
                self.gate.close()

    def _take(self, name: str, function: partial[Any]) -> tuple[str, bool]:
        """Returns the key of the record for a call, and whether that is new."""
        call = self._describe(name, function)
        with self.gate.lock:
            self.gate.check()
            free = {key: it for key, it in self.records.known.items() if key not in self.taken}
            earlier = {key: it for key, it in free.items() if it.may_be(call)}
            same = [key for it in (call.digest, "") for key in earlier if earlier[key].digest == it]
            if same:
                self.taken[same[0]] = call
                return same[0], False
            if others := [key for key, it in earlier.items() if it.state == DONE]:
                self.doubt = self.records.doubt(others[0], OTHER_ARGUMENTS)
                self.gate.halt()
            key = self.records.add(call)
            self.taken[key], self.running[key] = call, Future()
            return key, True

    def _describe(self, name: str, function: partial[Any]) -> Record:
        config = ensure_config()
        namespace = config["metadata"].get("langgraph_checkpoint_ns", "")
        scope = self._scope_of(namespace)
        call_id = self.tool_calls.get(getattr(config["callbacks"], "parent_run_id", None), "")  # type: ignore[arg-type]
        # An id that the task has not got with its input comes from a model, which gives another each time.
        call_id = call_id if call_id and call_id in repr(self.inputs.get(scope)) else ""
        digest = sha256()
        for argument in [*function.args, *(it for pair in sorted(function.keywords.items()) for it in pair)]:
            digest.update(self._encoded(argument))
        return Record(
            name,
            origin_of(function.func),
            namespace,
            scope,
            call_id,
            current_graph_call.get(),
            digest.hexdigest(),
        )

    def _scope_of(self, namespace: str) -> str:
        """A subgraph gives its tasks new ids if it has no checkpoints, and if a policy repeats its node."""
        scope, parts = "", namespace.split("|")
        for count in range(len(parts)):
            graph, task = "|".join(parts[:count]), "|".join(parts[: count + 1])
            if self.starts[task]:
                if graph not in self.saver.latest or self.starts[scope] > 1:
                    break
                scope = task
        return scope

    def _encoded(self, argument: Any) -> bytes:
        try:
            return bytes(self.saver.serde.dumps_typed(argument)[1])
        except Exception:
            # It is something like a client, or the runtime that LangGraph passes.
            return type(argument).__name__.encode()

    async def _run_async(self, key: str, function: Callable[[], Awaitable[Any]]) -> Any:
        current_graph_call.set(key)
        try:
            await self._perform(self._claim(key))
            try:
                result = await function()
            except BaseException as error:
                await self._perform(self._fail(key, error))
                raise
            await self._perform(self._succeed(key, result))
            return result
        finally:
            self.running[key].set_result(None)

    def _block(self, plan: store.Plan[None]) -> None:
        with self._halting():
            store.block(plan)

    async def _perform(self, plan: store.Plan[None]) -> None:
        with self._halting():
            await store.perform(plan)

    @contextmanager
    def _halting(self) -> Iterator[None]:
        """An error of the journal must not look like one of the function."""
        try:
            yield
        except Exception as error:
            self.gate.halt(error)

    def _claim(self, key: str) -> store.Plan[None]:
        if not (yield from self.records.claim(key)):
            self.gate.halt()

    def _succeed(self, key: str, result: Any) -> store.Plan[None]:
        try:
            outcome = self.records.stored(result)
        except Exception as error:
            yield from self._give_up(key, f"its result cannot be stored: {described(error)}")
        else:
            yield from self.records.change(key, DONE, outcome)

    def _fail(self, key: str, error: BaseException) -> store.Plan[None]:
        if denies_effect(error):
            yield from self.records.change(key, REFUSED, str(error))
        else:
            yield from self._give_up(
                key, INTERRUPTED if isinstance(error, GraphInterrupt) else described(error)
            )

    def _give_up(self, key: str, reason: str) -> store.Plan[None]:
        self.gate.stop()
        yield from self.records.change(key, BEGUN, reason)
        raise Halted


def _guard_for(name: str) -> Guard | None:
    if (guard := current_guard.get(None)) is None and apps.is_worker:
        raise Unprotected(
            f"`once` cannot protect {name!r} here: call it in a graph that `run` runs, and pass the context "
            "to any thread that you start, as `asyncio.to_thread` does"
        )
    return guard
