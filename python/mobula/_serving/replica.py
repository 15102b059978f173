"""Runs a plain class as a replica of a service. `serve/src/command/class.rs` is the other side."""

from __future__ import annotations

import importlib
import inspect
import json
import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Iterator
from decimal import Decimal
from pathlib import Path
from types import CoroutineType, ModuleType
from typing import Any, NamedTuple
from urllib.parse import quote
from uuid import UUID

from .._process.actor import Actor, batched
from .._process.forms import plain
from .._process.run import serve
from .._process.values import Err
from .._text import readable
from .methods import Endpoint, HttpError

# The most requests that a process has at a time, and the default if its class has async methods.
CONCURRENCY_MAX = 1024
ASYNC_CONCURRENCY = 32

# `{"Ok": JSON text}` or `{"Err": failure}`.
Answer = dict[str, Any]


class ClassFile(NamedTuple):
    """What `mobula serve` sends to a replica on a cluster: the arguments of `Replica`."""

    source: str
    name: str
    arguments: list[tuple[str, str]]
    #: The content of the file, which the host of the replica may not have.
    text: bytes | None


class Replica(Actor):
    """The actor around an instance of the class. An exception fails one request, not the process."""

    def __init__(
        self, source: str, name: str, arguments: list[tuple[str, str]], text: bytes | None = None
    ) -> None:
        kind = getattr(load(source, text), name, None)
        if not isinstance(kind, type):
            raise LookupError(f"{source} has no class {name}")
        self._adopt(kind, construct(kind, arguments))

    def describe(self) -> dict[str, Any]:
        sizes = (e.batch_max or (ASYNC_CONCURRENCY if e.is_async else 1) for e in self.endpoints.values())
        chat = self.endpoints.get("chat")
        can_chat = chat is not None and "messages" in chat.types and not chat.batch_max
        models = getattr(self.instance, "model_names", [type(self.instance).__name__])
        return {
            "concurrency": min(max(sizes), CONCURRENCY_MAX),
            "methods": [description(name, endpoint) for name, endpoint in self.endpoints.items()],
            "models": list(models) if can_chat else [],
        }

    def call(self, name: str, upload: dict[str, Any]) -> Answer | Awaitable[Answer]:
        try:
            value = self._invoke(name, upload)
        except Exception as error:
            return failure(error)
        return answer_later(value) if type(value) is CoroutineType else answer(value)

    @batched(max=CONCURRENCY_MAX)
    async def batch(self, names: list[str], uploads: list[dict[str, Any]]) -> list[Answer]:
        answers: dict[int, Answer] = {}
        calls: dict[Endpoint, list[tuple[int, dict[str, Any]]]] = {}
        for index, (name, upload) in enumerate(zip(names, uploads)):
            try:
                endpoint = self._endpoint(name)
                calls.setdefault(endpoint, []).append((index, endpoint.arguments(upload["parts"])))
            except HttpError as error:
                answers[index] = failure(error)
        for endpoint, waiting in calls.items():
            size = endpoint.batch_max or 1
            for start in range(0, len(waiting), size):
                indices, rows = zip(*waiting[start : start + size])
                answers.update(zip(indices, await run_batch(endpoint, rows)))
        return [answers[index] for index in range(len(names))]

    async def stream(self, name: str, upload: dict[str, Any]) -> AsyncIterator[Answer]:
        try:
            async for item in items_of(self._invoke(name, upload)):
                yield {"Ok": encode(item)}
        except Exception as error:
            yield failure(error)

    async def chat(self, request: dict[str, Any]) -> AsyncIterator[str]:
        try:
            chat = self._endpoint("chat")
            given = {name: value for name, value in request.items() if value is not None}
            arguments = {name: value for name, value in given.items() if chat.takes_any or name in chat.types}
            async for token in items_of(chat.function(**arguments)):
                if not isinstance(token, str):
                    raise TypeError(f"`chat` must yield strings, not {type(token).__name__}")
                yield token
        except Exception as error:
            raise stream_error(error) from None

    def _adopt(self, kind: type, instance: Any) -> None:
        self.instance = instance
        self.endpoints = {name: Endpoint(getattr(instance, name)) for name in public_methods(kind)}
        if not self.endpoints:
            raise TypeError(f"{kind.__name__} has no public method to serve")

    def _endpoint(self, name: str) -> Endpoint:
        if name not in self.endpoints:
            raise HttpError(404, f"the method `{name}` was removed by an update")
        return self.endpoints[name]

    def _invoke(self, name: str, upload: dict[str, Any]) -> Any:
        endpoint = self._endpoint(name)
        return endpoint.function(**endpoint.arguments(upload["parts"]))


def main(replica: type[Replica]) -> None:
    serve(replica, at_once=CONCURRENCY_MAX)


def stream_error(error: Exception) -> Err:
    """Converts an error so that a stream which raises it answers with its HTTP status instead of 500."""
    return Err(encode(failure(error)["Err"]))


def load(source: str, text: bytes | None = None) -> ModuleType:
    if not source.endswith(".py"):
        return importlib.import_module(source)
    path = Path(source).resolve()
    sys.path.insert(0, str(path.parent))
    # A file such as `queue.py` must not replace a module that is in use.
    name = f"served_{path.stem}" if path.stem in sys.modules else path.stem
    module = sys.modules[name] = ModuleType(name)
    module.__file__ = str(path)
    # Cached bytecode could hide an edit that was made within the same second.
    exec(compile(path.read_bytes() if text is None else text, path, "exec", dont_inherit=True), vars(module))
    return module


def construct(kind: type, arguments: list[tuple[str, str]]) -> Any:
    constructor = Endpoint(kind)
    try:
        named = {name: constructor.from_text(name, text) for name, text in arguments}
        constructor.checked(named)
    except HttpError as error:
        raise TypeError(f"--arg {error.message}") from None
    return kind(**named)


def public_methods(kind: type) -> Iterator[str]:
    """Those from the package of the class: what it inherits from a library must not become routes."""
    package = kind.__module__.partition(".")[0]
    own = [base for base in kind.__mro__ if base.__module__.partition(".")[0] == package]
    for name in sorted({name for base in own for name in vars(base)}):
        is_public = name == "__call__" or not name.startswith("_")
        # A cached property counts as a routine, but cannot be called.
        if is_public and inspect.isroutine(getattr(kind, name)) and callable(getattr(kind, name)):
            yield name


def description(name: str, endpoint: Endpoint) -> dict[str, Any]:
    return {
        "name": name,
        "path": "/" if name == "__call__" else f"/{quote(name)}",
        "kind": "Stream" if endpoint.is_stream else "Batch" if endpoint.batch_max else "Call",
        "schema": None if endpoint.files else json.dumps(endpoint.schema()),
    }


async def run_batch(endpoint: Endpoint, rows: tuple[dict[str, Any], ...]) -> list[Answer]:
    try:
        values = endpoint.function(**{name: [row[name] for row in rows] for name in endpoint.types})
        values = list(await values if inspect.isawaitable(values) else values)
        if len(values) != len(rows):
            raise ValueError(f"a batch of {len(rows)} requests got {len(values)} answers")
    except Exception as error:
        return [failure(error)] * len(rows)
    return [answer(value) for value in values]


async def items_of(value: Any) -> AsyncIterator[Any]:
    if inspect.isawaitable(value):
        value = await value
    if hasattr(value, "__aiter__"):
        async for item in value:
            yield item
    else:
        for item in [value] if isinstance(value, (str, dict)) else value:
            yield item


async def answer_later(value: Awaitable[Any]) -> Answer:
    try:
        return answer(await value)
    except Exception as error:
        return failure(error)


def answer(value: Any) -> Answer:
    try:
        return failure(value) if isinstance(value, Exception) else {"Ok": encode(value)}
    except Exception as error:
        return failure(error)


def failure(error: Exception) -> Answer:
    if isinstance(error, Err):
        error = HttpError(400, str(error.value))
    if not isinstance(error, HttpError):
        logging.getLogger("mobula.serving").error("a request failed", exc_info=error)
        error = HttpError(500, f"{type(error).__name__}: {error}")
    field = error.field and readable(error.field)
    return {"Err": {"status": int(error.status), "message": readable(str(error.message)), "field": field}}


def to_json(value: Any) -> Any:
    """Converts what `json` cannot write: arrays, tensors, dataclasses, dates and so on."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError("JSON has no bytes; return them as base64")
    if isinstance(value, (Decimal, UUID)):
        return str(value)
    for method in ("tolist", "model_dump"):
        if hasattr(value, method):
            return getattr(value, method)()
    return plain(value)


encode = json.JSONEncoder(separators=(",", ":"), allow_nan=False, default=to_json).encode
