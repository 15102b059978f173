"""How the results and the exceptions of a method become answers."""

from __future__ import annotations

import inspect
import json
import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from decimal import Decimal
from typing import Any
from uuid import UUID

from .._process.forms import plain
from .._process.segments import INLINE_BYTES_MAX
from .._process.values import Err
from .._runtime.poison import end_if_poisoned
from .._text import readable
from .marks import HttpError
from .methods import Endpoint

# The longest message of an error. It must fit into a frame, and may quote a large input.
MESSAGE_CHARS_MAX = 2000

# `{"Ok": JSON as bytes}` or `{"Err": failure}`.
Answer = dict[str, Any]


class Failures:
    #: In a replica of an internal service, this turns an exception into a text from which it can be rebuilt.
    pack: Callable[[Exception], str | None] | None = None


def answer(value: Any, endpoint: Endpoint | None = None) -> Answer:
    try:
        if isinstance(value, Exception):
            return failure(value)
        data = encode(value if endpoint is None else endpoint.result(value)).encode()
        # A view travels through shared memory, to which the limit of a frame does not apply.
        return {"Ok": data if len(data) <= INLINE_BYTES_MAX else memoryview(data)}
    except Exception as error:
        return failure(error)


async def answer_later(value: Awaitable[Any], endpoint: Endpoint | None = None) -> Answer:
    try:
        return answer(await value, endpoint)
    except Exception as error:
        return failure(error)


def failure(error: Exception) -> Answer:
    end_if_poisoned(error)
    packed = Failures.pack and Failures.pack(error)
    if isinstance(error, Err):
        error = HttpError(400, str(error.value))
    if isinstance(error, getattr(sys.modules.get("starlette.exceptions"), "HTTPException", ())):
        error = HttpError(error.status_code, str(error.detail))  # type: ignore[attr-defined]
    if not isinstance(error, HttpError):
        logging.getLogger("mobula.serving").error("a request failed", exc_info=error)
        error = HttpError(500, f"{type(error).__name__}: {error}")
    field = packed or (error.field and readable(error.field[:MESSAGE_CHARS_MAX]))
    message = readable(str(error.message)[:MESSAGE_CHARS_MAX])
    return {"Err": {"status": int(error.status), "message": message, "field": field}}


def stream_error(error: Exception) -> Err:
    """Converts an error so that a stream which raises it answers with its HTTP status instead of 500."""
    return Err(encode(failure(error)["Err"]))


async def run_batch(endpoint: Endpoint, rows: tuple[dict[str, Any], ...]) -> list[Answer]:
    """If the method raises, this tries each half, so that a request gets only its own error."""
    try:
        if not endpoint.batch_max:
            # The listener knows a version in which this method takes batches.
            (row,) = rows
            value = endpoint.function(**row)
            return [answer(await value if inspect.isawaitable(value) else value, endpoint)]
        values = endpoint.function(**{name: [row[name] for row in rows] for name in endpoint.types})
        values = list(await values if inspect.isawaitable(values) else values)
        if len(values) != len(rows):
            # The method has had its effects, so this is no reason to run it again.
            return [failure(ValueError(f"a batch of {len(rows)} requests got {len(values)} answers"))] * len(
                rows
            )
        return [answer(value, endpoint) for value in values]
    except Exception as error:
        end_if_poisoned(error)
        if len(rows) == 1:
            return [failure(error)]
    # Outside of the handler, the next exception is not chained to an exception that may quote other rows.
    middle = len(rows) // 2
    return await run_batch(endpoint, rows[:middle]) + await run_batch(endpoint, rows[middle:])


async def items_of(value: Any) -> AsyncIterator[Any]:
    if inspect.isawaitable(value):
        value = await value
    if hasattr(value, "__aiter__"):
        async for item in value:
            yield item
    else:
        for item in [value] if isinstance(value, (str, dict)) or not hasattr(value, "__iter__") else value:
            yield item


def encode(value: Any) -> str:
    """Writes JSON. It has no NaN and no infinities, so they become `null`."""
    try:
        return _strictly(value)
    except ValueError:
        return _strictly(json.loads(_leniently(value), parse_constant=lambda _: None))


def to_json(value: Any) -> Any:
    """Converts what `json` cannot write: arrays, tensors, dataclasses, dates and so on."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError("JSON has no bytes; return them as base64, or serve files from an ASGI application")
    if isinstance(value, (Decimal, UUID)):
        return str(value)
    for method in ("tolist", "model_dump"):
        if hasattr(value, method):
            return getattr(value, method)()
    return plain(value)


_strictly = json.JSONEncoder(separators=(",", ":"), allow_nan=False, default=to_json).encode
_leniently = json.JSONEncoder(default=to_json).encode
