"""What a served class declares about itself, and what its `chat` can yield besides text."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from importlib.util import find_spec
from typing import Any, Literal, TypeVar, get_args

Class = TypeVar("Class", bound=type)
Function = TypeVar("Function", bound=Callable[..., Any])
Reason = Literal["stop", "length", "tool_calls", "content_filter"]


class HttpError(Exception):
    """Answers a request with an error: `raise HttpError(404, "no such user", field="user")`."""

    def __init__(self, status: int, message: str, field: str | None = None) -> None:
        super().__init__(message)
        self.status, self.message, self.field = status, message, field

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.status, self.message, self.field)


def deployment(cls: Class) -> Class:
    """Has pydantic check and convert the arguments of a class's methods, and describe them at `/docs`.

    Parameters can then be models, dataclasses, `Literal`s, enums, dates and so on. A wrong request gets 422
    with the path of its field. Raises `ImportError` without pydantic 2.

        @mobula.serving.deployment
        class Shop:
            def order(self, order: Order) -> Receipt: ...
    """
    if not isinstance(cls, type):
        raise TypeError(f"`@deployment` takes a class, not {cls!r}; pass settings to `mobula.serving.start`")
    if find_spec("pydantic") is None:
        raise ImportError("`@deployment` needs pydantic: run `pip install pydantic`")
    cls._mobula_is_typed = True  # type: ignore[attr-defined]
    return cls


def idempotent(method: Function) -> Function:
    """Declares that a method is harmless to repeat. If its replica dies, a request gets one more attempt."""
    method.is_idempotent = True  # type: ignore[attr-defined]
    return method


def on_start(method: Function) -> Function:
    """Runs a method, plain or `async`, after the constructor and before the first request.

    It is no route. An exception fails the start of the replica.
    """
    method.runs_on_start = True  # type: ignore[attr-defined]
    return method


@dataclass(frozen=True)
class ToolCall:
    """Yielded by `chat` to call a tool of the client: `yield ToolCall("weather", {"city": "Oslo"})`."""

    name: str
    #: A dictionary, or its JSON.
    arguments: Mapping[str, Any] | str

    def item(self) -> dict[str, Any]:
        text = self.arguments if isinstance(self.arguments, str) else json.dumps(dict(self.arguments))
        return {"ToolCall": {"name": self.name, "arguments": text}}


@dataclass(frozen=True)
class Usage:
    """Yielded by `chat` to report its tokens. Yield it first, since the stream may be ended at any text.

    Without `completion_tokens`, each text counts as one token.
    """

    prompt_tokens: int
    completion_tokens: int | None = None

    def item(self) -> dict[str, Any]:
        completion = None if self.completion_tokens is None else int(self.completion_tokens)
        return {"Usage": {"prompt_tokens": int(self.prompt_tokens), "completion_tokens": completion}}


@dataclass(frozen=True)
class End:
    """Yielded by `chat` to end with a reason, such as `End("length")` at a limit of the model."""

    reason: Reason

    def __post_init__(self) -> None:
        if self.reason not in get_args(Reason):
            raise ValueError(f"the reason must be one of {', '.join(get_args(Reason))}, not {self.reason!r}")

    def item(self) -> dict[str, Any]:
        return {"End": self.reason}


@dataclass(frozen=True)
class Embeddings:
    """Returned by `embeddings` in place of the bare vectors, to report the tokens of all texts."""

    vectors: Any
    prompt_tokens: int
