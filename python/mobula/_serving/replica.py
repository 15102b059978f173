"""Runs a plain class as a replica of a service. `features/serve/src/python/class.rs` is the other side."""

from __future__ import annotations

import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from time import monotonic
from types import CoroutineType
from typing import Any
from urllib.parse import quote

from .._process.actor import Actor, batched
from .._process.run import serve
from . import openai
from .answers import Answer, answer, answer_later, encode, failure, items_of, run_batch, stream_error
from .files import WRONG_INTERFACE, ClassFile
from .marks import HttpError
from .methods import Endpoint
from .starting import Starter, instance_of
from .watchdog import BlockingWatchdog

# The most requests that a process has at a time, and the default if its class has async methods.
CONCURRENCY_MAX = 1024
ASYNC_CONCURRENCY = 32
# Ray Serve's names. Nobody who writes such methods wants clients to call them.
HOOKS = ("check_health", "reconfigure")

log = logging.getLogger("mobula.serving")


class Replica(Actor):
    """The actor around an instance of the class. An exception fails one request, not the process."""

    def __init__(
        self, source: str, name: str, arguments: list[tuple[str, str]], text: bytes | None = None
    ) -> None:
        self._load(ClassFile(source, name, arguments, text))

    def describe(self) -> str:
        sizes = (e.batch_max or (ASYNC_CONCURRENCY if e.is_async else 1) for e in self.endpoints.values())
        chat = self.endpoints.get("chat")
        described = {
            "concurrency": min(max(sizes), CONCURRENCY_MAX),
            "methods": [description(name, endpoint) for name, endpoint in self.endpoints.items()],
            "models": list(getattr(self.instance, "model_names", [type(self.instance).__name__])),
            "is_lenient": not self.is_typed,
            "chat": list(chat.types) if chat and openai.can_chat(chat) else None,
            "has_embeddings": openai.can_embed(self.endpoints.get("embeddings")),
        }
        return encode(described)

    def health(self) -> Answer | Awaitable[Answer]:
        self.watchdog.begin(self.node.deadline)
        try:
            result = getattr(self.instance, "check_health", lambda: None)()
        except Exception as error:
            return _verdict(error)
        finally:
            self.watchdog.end()
        return _verdict_later(result) if type(result) is CoroutineType else _verdict(result)

    def call(self, name: str, upload: dict[str, Any]) -> Answer | Awaitable[Answer]:
        # The listener may know another version of the class, so only the replica decides about batches.
        if name in self.batched:
            return _only(self._watched(self._batch([name], [upload])))
        self.watchdog.begin(self.node.deadline)
        try:
            endpoint = self._endpoint(name)
            value = endpoint.function(**endpoint.arguments(upload["parts"]))
        except Exception as error:
            return failure(error)
        finally:
            self.watchdog.end()
        return (
            answer_later(self._watched(value), endpoint)
            if type(value) is CoroutineType
            else answer(value, endpoint)
        )

    @batched(max=CONCURRENCY_MAX)
    def batch(self, names: list[str], uploads: list[dict[str, Any]]) -> Awaitable[list[Answer]]:
        return _awaited(self._watched(self._batch(names, uploads)))

    def stream(self, name: str, upload: dict[str, Any]) -> AsyncIterator[Answer]:
        def begin() -> Any:
            endpoint = self._endpoint(name)
            if not endpoint.is_stream:
                raise HttpError(503, f"the method `{name}` is no generator in this version: try again")
            return endpoint.function(**endpoint.arguments(upload["parts"]))

        return self._answers(name, self._items(begin))

    def chat(self, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
        def begin() -> Any:
            chat = self._endpoint("chat")
            return chat.function(**openai.chat_arguments(chat, request, is_strict=self.is_typed))

        return _chat_items(self._items(begin))

    def embed(self, request: dict[str, Any]) -> Answer | Awaitable[Answer]:
        self.watchdog.begin(self.node.deadline)
        try:
            endpoint = self._endpoint("embeddings")
            value = endpoint.function(**openai.embedding_arguments(endpoint, request))
            if type(value) is CoroutineType:
                return _embeddings_later(self._watched(value))
            return {"Ok": openai.embeddings_of(value)}
        except Exception as error:
            return failure(error)
        finally:
            self.watchdog.end()

    def _load(self, version: ClassFile) -> None:
        kind = version.load()
        if not isinstance(kind, type):
            if callable(kind):
                raise TypeError(f"{version.name} is no class{WRONG_INTERFACE}one")
            raise LookupError(f"{version.source} has no class {version.name}")
        self._adopt(kind, partial(construct, kind, version.arguments))

    def _adopt(self, kind: type, make: Callable[[], Any]) -> None:
        starter = Starter()
        self.instance = starter.start(make)
        self._mobula_loop = starter.state()
        self.is_typed: bool = getattr(kind, "_mobula_is_typed", False)
        self.endpoints = {name: self._endpoint_of(name) for name in public_methods(kind)}
        self.batched = {name for name, endpoint in self.endpoints.items() if endpoint.batch_max}
        if not self.endpoints:
            raise TypeError(f"{kind.__name__} has no public method to serve")
        self.node = self.me._node
        self.watchdog = BlockingWatchdog(self.node)
        unchecked = [f"{name}({it})" for name, e in self.endpoints.items() for it in e.unchecked()]
        if unchecked:
            remedy = "add `@mobula.serving.deployment` to the class to have them checked and converted"
            log.warning("these parameters get plain JSON: %s; %s", ", ".join(unchecked), remedy)
        if hasattr(kind, "reconfigure"):
            log.warning("`reconfigure` is no route and is never called; an update starts new replicas")

    def _endpoint_of(self, name: str) -> Endpoint:
        method = getattr(self.instance, name)
        if not self.is_typed:
            return Endpoint(method)
        from .typed import TypedEndpoint

        return TypedEndpoint(method)

    def _endpoint(self, name: str) -> Endpoint:
        if name not in self.endpoints:
            raise HttpError(404, f"the method `{name}` was removed by an update")
        return self.endpoints[name]

    def _watched(self, coroutine: Any) -> Awaitable[Any]:
        return self.watchdog.watch(coroutine, self.node.deadline)

    def _items(self, begin: Callable[[], Any]) -> AsyncIterator[Any]:
        """The items of a method, each of which has the time of the current message."""
        return _watched_items(begin, self.watchdog, self.node.deadline - monotonic())

    async def _batch(self, names: list[str], uploads: list[dict[str, Any]]) -> list[Answer]:
        answers: dict[int, Answer] = {}
        calls: dict[Endpoint, list[tuple[int, dict[str, Any]]]] = {}
        for index, (name, upload) in enumerate(zip(names, uploads)):
            try:
                endpoint = self._endpoint(name)
                calls.setdefault(endpoint, []).append((index, endpoint.arguments(upload["parts"])))
            except Exception as error:
                answers[index] = failure(error)
        for endpoint, waiting in calls.items():
            size = endpoint.batch_max or 1
            for start in range(0, len(waiting), size):
                indices, rows = zip(*waiting[start : start + size])
                answers.update(zip(indices, await run_batch(endpoint, rows)))
        return [answers[index] for index in range(len(names))]

    async def _answers(self, name: str, items: AsyncIterator[Any]) -> AsyncIterator[Answer]:
        try:
            async for item in items:
                yield answer(item, self.endpoints[name])
        except Exception as error:
            yield failure(error)


def main(replica: type[Replica]) -> None:
    serve(replica, at_once=CONCURRENCY_MAX)


def construct(kind: type, arguments: Sequence[tuple[str, str]]) -> Any:
    constructor = Endpoint(kind)
    try:
        named = {name: constructor.from_text(name, text) for name, text in arguments}
        constructor.checked(named)
    except HttpError as error:
        raise TypeError(f"--arg {error.message}") from None
    return instance_of(kind, **named)


def public_methods(kind: type) -> Iterator[str]:
    """The methods from the package of the class: what it inherits from a library must not become routes."""
    package = kind.__module__.partition(".")[0]
    own = [base for base in kind.__mro__ if base.__module__.partition(".")[0] == package]
    for name in sorted({name for base in own for name in vars(base)}):
        if name in HOOKS or (name.startswith("_") and name != "__call__"):
            continue
        method = getattr(kind, name)
        # A cached property counts as a routine, but cannot be called.
        if inspect.isroutine(method) and callable(method) and not hasattr(method, "runs_on_start"):
            yield name


def description(name: str, endpoint: Endpoint) -> dict[str, Any]:
    return {
        "name": name,
        "path": "/" if name == "__call__" else f"/{quote(name)}",
        "kind": "Stream" if endpoint.is_stream else "Batch" if endpoint.batch_max else "Call",
        "blocking": None if endpoint.is_async else endpoint.batch_max or 1,
        "is_idempotent": endpoint.is_idempotent,
        "doc": inspect.getdoc(endpoint.function) or "",
        **endpoint.schemas(),
    }


async def _watched_items(
    begin: Callable[[], Any], watchdog: BlockingWatchdog, seconds: float
) -> AsyncIterator[Any]:
    watchdog.begin(monotonic() + seconds)
    try:
        source = items_of(begin())
    finally:
        watchdog.end()
    while True:
        try:
            item = await watchdog.watch(source.__anext__(), monotonic() + seconds)
        except StopAsyncIteration:
            return
        yield item


async def _only(answers: Awaitable[list[Answer]]) -> Answer:
    return (await answers)[0]


async def _awaited(value: Awaitable[Any]) -> Any:
    return await value


async def _chat_items(items: AsyncIterator[Any]) -> AsyncIterator[dict[str, Any]]:
    try:
        async for item in items:
            yield openai.chat_item(item)
    except Exception as error:
        raise stream_error(error) from None


async def _embeddings_later(value: Awaitable[Any]) -> Answer:
    try:
        return {"Ok": openai.embeddings_of(await value)}
    except Exception as error:
        return failure(error)


def _verdict(result: Any) -> Answer:
    if isinstance(result, Exception):
        return {"Err": failure(result)["Err"]["message"]}
    return {"Err": "`check_health` has returned False"} if result is False else {"Ok": None}


async def _verdict_later(result: Awaitable[Any]) -> Answer:
    try:
        return _verdict(await result)
    except Exception as error:
        return _verdict(error)
