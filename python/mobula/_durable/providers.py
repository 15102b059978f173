"""The policy for calls of language models, which `flow.chat` and the adapters of agents share.

It says what a call reserves, how long it may take, what a failure costs, and when the call is tried again.
No client library is imported here, so their exceptions are recognized by their names and attributes.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._errors import MobulaError
from .._openai_client import is_refused_for_good, retry_after
from .attempts import current_step
from .errors import Fatal, leaves
from .limits import COUNT_MAX
from .queues import Queue
from .steps import Duration, checked_pauses, milliseconds

MAX_TOKENS = 4_096
# Providers add a template of their own, and several hundred tokens that explain tools to the model.
EXTRA_TOKENS = 1_024
RETRIES = 10
# The default timeout grows with the limit of the answer, so that it cuts no long answer short.
TIMEOUT_S = 600.0
TIMEOUT_S_PER_TOKEN = 0.1
# Providers scale an image down, so that its size in bytes says little about its tokens.
IMAGE_TOKENS = 5_000
# A second of strongly compressed speech has 1,000 characters in Base64, and costs up to about 32 tokens.
AUDIO_CHARACTERS_PER_TOKEN = 16
# A gateway has given up waiting, while the model behind it may have gone on.
GATEWAY_TIMEOUTS = (504, 524)

# The exceptions of httpx before it has sent a request, and the exceptions of httpx and others from then on.
_NOT_SENT = ("ConnectError", "ConnectTimeout", "PoolTimeout", "ProxyError", "UnsupportedProtocol")
_INTERRUPTED = ("ReadError", "WriteError", "RemoteProtocolError", "Timeout", "ReadTimeout", "WriteTimeout")


class CutAnswer(MobulaError):
    """The answer of a model has ended before the model had finished it. The call is tried again."""


class AnswerTooLong(Fatal):
    """A model has reached the limit of tokens that Mobula set for an agent without a limit of its own."""


@dataclass(frozen=True)
class ModelOptions:
    """The options of model calls, as the adapters take them."""

    max_tokens: int = MAX_TOKENS
    extra_tokens: int = EXTRA_TOKENS
    queue: Queue | None = None
    retries: int = RETRIES
    stream: bool = True
    timeout: Duration | None = None
    pauses: tuple[Duration, Duration] | None = None

    def __post_init__(self) -> None:
        for name, least in ("max_tokens", 1), ("extra_tokens", 0), ("retries", 0):
            value = getattr(self, name)
            if type(value) is not int or not least <= value <= COUNT_MAX:
                raise ValueError(f"`{name}` must be a whole number from {least} on, not {value!r}")
        if self.queue is not None and not isinstance(self.queue, Queue):
            raise TypeError(f"`queue` must be a `mobula.Queue`, not {self.queue!r}")
        if self.timeout is not None and not milliseconds(self.timeout, "timeout"):
            raise ValueError(f"`timeout` must be at least a millisecond, not {self.timeout!r}")
        if self.pauses is not None:
            checked_pauses(self.pauses)

    def for_step(self, request: object, max_tokens: int) -> dict[str, Any]:
        """The arguments of `flow.options` for the step that sends this request. See `most_tokens`."""
        pauses = {} if self.pauses is None else {"pauses": self.pauses}
        return {
            "reserve": {"tokens": most_tokens(request) + max_tokens + self.extra_tokens},
            "timeout": default_timeout(max_tokens) if self.timeout is None else self.timeout,
            "queue": self.queue,
            "retries": self.retries,
            **pauses,
        }


class Failure(NamedTuple):
    """What a failed request means for its step. The defaults are those of a failure that says nothing."""

    #: The provider certainly has not served the request.
    is_free: bool = False
    #: The same request would fail again.
    is_final: bool = False
    #: How long the provider has asked us to wait.
    retry_after_s: float | None = None

    @classmethod
    def of_status(cls, status: int, headers: Mapping[str, str]) -> Failure:
        """The failure of a request that got an error status in place of an answer."""
        return cls(status not in GATEWAY_TIMEOUTS, is_refused_for_good(status), retry_after(headers))

    @classmethod
    def of(cls, error: BaseException) -> Failure:
        """The failure behind an exception of a client or a framework, or behind all exceptions in a group."""
        parts = [_failure_of(it) for it in leaves(error)]
        waits = [it.retry_after_s for it in parts if it.retry_after_s is not None]
        is_free, is_final = all(it.is_free for it in parts), all(it.is_final for it in parts)
        return cls(is_free, is_final, min(waits, default=None))

    def report(self) -> None:
        """Tells the running step what the attempt has cost, and how long the next attempt has to wait."""
        if self.is_free:
            current_step().spent("tokens", 0)
        if self.retry_after_s is not None:
            current_step().retry_after(self.retry_after_s)


class TextWriter:
    """Writes the pieces of one answer to the stream of the workflow, from the body of a step.

    A provider may send the two halves of a surrogate pair in different pieces. The first half then waits.
    """

    def __init__(self) -> None:
        self._run, self._half = current_step(), ""

    def write(self, piece: str) -> None:
        text, self._half = self._half + piece, ""
        if text and "\ud800" <= text[-1] <= "\udbff":
            text, self._half = text[:-1], text[-1]
        if text:
            self._run.write(joined(text))


def joined(value: Any) -> Any:
    """Joins the surrogate pairs in a text, or in all texts of lists and dicts. A lone half becomes U+FFFD."""
    if isinstance(value, str):
        return value.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")
    if isinstance(value, dict):
        return {joined(key): joined(item) for key, item in value.items()}
    return [joined(item) for item in value] if isinstance(value, list) else value


def charge(tokens: int) -> None:
    """States what a model has reported. If that is nothing, the whole reservation counts."""
    if tokens:
        current_step().spent("tokens", tokens)


def check_finish(reason: str | None, imposed_limit: int | None = None) -> None:
    """Raises `CutAnswer` without a finish reason, and `AnswerTooLong` at a limit that Mobula has imposed."""
    if not reason:
        raise CutAnswer("the answer of the model was cut off")
    if imposed_limit is not None and reason in ("length", "max_output_tokens", "max_tokens"):
        raise AnswerTooLong(
            f"the answer of the model is incomplete, since Mobula has limited it to {imposed_limit} tokens: "
            "raise `max_tokens` in the options of the adapter, or give the agent a limit of its own"
        )


def default_timeout(max_tokens: int) -> float:
    """The seconds that an attempt may take whose answer has up to this many tokens."""
    return TIMEOUT_S + max_tokens * TIMEOUT_S_PER_TOKEN


def most_tokens(request: object) -> int:
    """What to reserve for a request, given as plain values or as their JSON in bytes.

    No token of a text is shorter than a byte. Images and sounds in Base64 count for much less.
    """
    if isinstance(request, bytes):
        text, request = request, json.loads(request)
    else:
        text = json.dumps(request, ensure_ascii=False, separators=(",", ":"), default=repr).encode(
            errors="replace"
        )
    return len(text) - sum(size - _tokens_of_medium(kind, size) for kind, size in _media(request))


def _failure_of(error: BaseException) -> Failure:
    causes = _causes(error)
    if any(getattr(it, "in_stream", False) or type(it).__name__ in _INTERRUPTED for it in causes):
        # Some frameworks give such an error the status that it would have had before the answer.
        return Failure()
    for cause in causes:
        if isinstance(cause, (ConnectionRefusedError, socket.gaierror)) or type(cause).__name__ in _NOT_SENT:
            return Failure(is_free=True)
        response = getattr(cause, "response", None)
        status = getattr(cause, "status_code", None) or getattr(response, "status_code", None)
        if isinstance(status, int) and status >= 400:
            return Failure.of_status(status, _headers_of(causes))
    return Failure()


def _causes(error: BaseException | None) -> list[BaseException]:
    """Leaves out `__context__`, which may be the failure of an earlier request."""
    causes: list[BaseException] = []
    while error is not None and not any(it is error for it in causes):
        causes.append(error)
        error = error.__cause__
    return causes


def _headers_of(causes: list[BaseException]) -> Mapping[str, str]:
    holders = (holder for it in causes for holder in (it, getattr(it, "response", None)))
    candidates = (getattr(it, "headers", None) for it in holders)
    return next((it for it in candidates if it and isinstance(it, Mapping)), {})


def _media(value: Any) -> Iterator[tuple[str, int]]:
    """Yields the media type and the length of each file that a request has in Base64."""
    if isinstance(value, (list, tuple)):
        for item in value:
            yield from _media(item)
    elif isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(item, str):
                # OpenAI's sounds have a format in place of a media type.
                is_sound = key == "input_audio" and isinstance(item, dict)
                yield from _media({**item, "media_type": "audio/"} if is_sound else item)
            elif key in ("url", "image_url", "file_data") and item.startswith("data:"):
                yield item[5:64], len(item)
            elif key in ("data", "base64"):
                yield str(value.get("media_type") or value.get("mime_type")), len(item)


def _tokens_of_medium(kind: str, size: int) -> int:
    if kind.startswith("image/"):
        return min(size, IMAGE_TOKENS)
    # A compressed document can have as many tokens as bytes.
    return size // AUDIO_CHARACTERS_PER_TOKEN if kind.startswith("audio/") else size
