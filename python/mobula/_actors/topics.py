"""Topics: messages for any number of subscribers, in Python or Rust, on any node."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable
from functools import partial
from math import isfinite
from time import monotonic
from types import CoroutineType
from typing import Any, Literal

from .._runtime.session import Handle
from .._runtime.waiting import settled
from . import resident, state
from . import topic_requests as requests
from .presence import Presence
from .topic_requests import Missed, Reader, ask, done, encode

NAME_BYTES_MAX = 240
# The longest timeout that a node accepts.
TIMEOUT_MAX_S = 24 * 3600

Slow = Literal["wait", "skip"]


def topic(name: str) -> Topic:
    """Returns the topic with this name. It need not be created, and can be passed to tasks and actors.

    news = mobula.topic("news")
    with news.stream() as lines:
        news.publish({"text": "hello"})
        print(lines.get())
    """
    return Topic(name)


class Topic:
    """Each subscriber gets each message once, and the messages of one publisher in their order.

    Messages are plain data of up to 512 KiB: None, numbers, texts, bytes, lists and dicts. They are not
    stored, so a subscriber gets the messages that are published after it has subscribed.
    """

    def __init__(self, name: str) -> None:
        if not isinstance(name, str):
            raise TypeError(f"the name of a topic must be a string, not {name!r}")
        if not 0 < len(name.encode()) <= NAME_BYTES_MAX:
            raise ValueError(f"the name of a topic needs 1 to {NAME_BYTES_MAX} bytes, unlike {name!r}")
        self.name = name

    def publish(self, message: Any, *, timeout: float = 5.0, at_once: bool = False) -> None:
        """Queues a message for all subscribers, and waits while they are too far behind.

        In an actor that stores its changes, the message leaves once those of the present call are stored.
        With `at_once` it does not wait, as suits the progress of a long method.

        Raises `TopicError` if the time is up or the message is too large, and `SerializationError` if it is
        no plain data. Nobody gets it then.
        """
        done(self._publish(message, timeout, at_once))

    async def publish_async(self, message: Any, *, timeout: float = 5.0, at_once: bool = False) -> None:
        """Like `publish`, without blocking the event loop. Cancelling it does not stop the message."""
        done(await settled(self._publish(message, timeout, at_once)))

    def flush(self) -> None:
        """Waits up to 5 s until all nodes with subscribers have what this node has published so far."""
        done(ask(requests.FLUSH, self.name))

    def stream(self, *, slow: Slow = "wait", on_missed: Callable[[Missed], Any] | None = None) -> Reader[Any]:
        """Subscribes, and returns the messages for `for`, `async for` or `.get(timeout)`.

        If the reader is too slow, publishers wait for it, or with `slow="skip"` it skips messages. What it
        misses is reported to `on_missed`. Without that, a known gap raises `TopicError`, after which the
        reader can go on, and a gap that is merely possible is logged as a warning.
        """
        opened = done(ask(requests.STREAM, self.name, number=_skips(slow)))
        return Reader(opened, lambda _, message: message, on_missed)

    def subscribe(
        self,
        callback: Callable[[Any], Any],
        *,
        slow: Slow = "wait",
        on_missed: Callable[[Missed], Any] | None = None,
    ) -> Subscription:
        """Inside an actor, calls `callback(message)` for each message, one at a time, like its other calls.

        Call it in the constructor, or keep the result in the actor's saved state. A later run then continues
        where the previous one stopped, also on another node. A second call replaces the first. What the actor
        misses is reported to `on_missed`, or else printed. Raises `RuntimeError` outside an actor.
        """
        if not callable(callback):
            raise TypeError(f"`subscribe` takes a function, not {callback!r}")
        return Subscription(self, callback, slow, on_missed)

    def presence(self) -> Presence:
        """Returns who is in the topic, once the entries of the other nodes are known."""
        return Presence(self.name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Topic) and other.name == self.name

    def __hash__(self) -> int:
        return hash(self.name)

    def __repr__(self) -> str:
        return f"Topic({self.name!r})"

    def _publish(self, message: Any, timeout: float, at_once: bool) -> Handle:
        if not isinstance(timeout, (int, float)) or not isfinite(timeout) or timeout < 0:
            raise ValueError(f"a timeout is a number of seconds that is not negative, not {timeout!r}")
        publication = self.name, encode(message), int(min(timeout, TIMEOUT_MAX_S) * 1000)
        if at_once:
            return ask(requests.PUBLISH, *publication)
        # The copy keeps the number, even if the call ends on another thread meanwhile.
        if running := list(state.key_call.get(())):
            return ask(requests.PUBLISH_LATER, *publication, call=running[0])
        if (actor := resident.current()) is None or not actor.checkpoints.is_pending():
            return ask(requests.PUBLISH, *publication)
        request = ask(requests.PUBLISH_LATER, *publication)
        actor.checkpoints.note_publication(request)
        return request


class Subscription:
    """The result of `Topic.subscribe`. Dropping it has no effect."""

    def __init__(
        self,
        topic: Topic,
        callback: Callable[[Any], Any],
        slow: Slow,
        on_missed: Callable[[Missed], Any] | None,
        is_active: bool = True,
    ) -> None:
        self._resident = resident.required("topic(...).subscribe")
        self._topic, self._callback, self._slow, self._on_missed = topic, callback, slow, on_missed
        self._items: deque[tuple[Any, Any] | Missed] = deque()
        if is_active:
            self._opened = done(ask(requests.SUBSCRIBE, topic.name, number=_skips(slow)))
            self._resident.subscriptions[topic.name] = self
            self._schedule()

    def cancel(self) -> None:
        """Ends the subscription, so that its function is not called again."""
        if self._is_active():
            del self._resident.subscriptions[self._topic.name]
            done(ask(requests.UNSUBSCRIBE, self._topic.name))

    def __reduce__(self) -> tuple[Any, ...]:
        """In a restored state it is what it has been, whatever the constructor has done."""
        is_cancelled = self._topic.name not in self._resident.subscriptions
        return _restore, (
            self._topic,
            self._callback,
            self._slow,
            self._on_missed,
            self._is_active(),
            is_cancelled,
        )

    def _is_active(self) -> bool:
        return self._resident.subscriptions.get(self._topic.name) is self

    def _schedule(self) -> None:
        if self._items:
            self._tell(self._handle)
        elif self._is_active():
            request = ask(requests.NEXT, opened=self._opened)
            receive = partial(self._tell, partial(self._receive, request))
            # The clock holds it back until the constructor has returned.
            request.when_settled(lambda: self._resident.clock.at(monotonic(), receive))

    def _tell(self, function: Callable[[], Any]) -> None:
        self._resident.tell(getattr(self._callback, "__name__", "a subscriber"), function, self._callback)

    def _receive(self, request: Handle) -> Any:
        self._items.extend(requests.answers(request))
        return self._handle()

    def _handle(self) -> Any:
        if not self._items or not self._is_active():
            return None
        item, result = self._items.popleft(), None
        # The next run gets what the node still has. A message that ends the process must not come again.
        self._opened.session.writer.send_now(requests.advance(self._opened, 1))
        try:
            result = (
                (self._on_missed or self._print)(item)
                if isinstance(item, Missed)
                else self._callback(item[1])
            )
            return self._finish(result) if type(result) is CoroutineType else None
        finally:
            if type(result) is not CoroutineType:
                self._schedule()

    async def _finish(self, running: Any) -> None:
        try:
            await running
        finally:
            self._schedule()

    def _print(self, missed: Missed) -> None:
        print(f"in the topic {self._topic.name!r}, {missed.reason}", file=sys.stderr)


def _restore(
    topic: Topic, callback: Any, slow: Slow, on_missed: Any, is_active: bool, is_cancelled: bool
) -> Subscription:
    present = resident.required("topic(...).subscribe").subscriptions.get(topic.name)
    if is_cancelled and present is not None:
        present.cancel()
    return Subscription(topic, callback, slow, on_missed, is_active)


def _skips(slow: Slow) -> int:
    if slow not in ("wait", "skip"):
        raise ValueError(f'`slow` is "wait" or "skip", not {slow!r}')
    return int(slow == "skip")
