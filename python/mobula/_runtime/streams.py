"""The items of a generator that runs in another process."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Generic

from .errors import EndOfStream
from .objects import ObjectRef, T_co, get

# How many items a generator may be ahead of its reader.
PREFETCH = 16


class Stream(Generic[T_co]):
    """An iterator, also for `async for`, over what a remote generator yields."""

    def __init__(
        self, request: Callable[[], ObjectRef[T_co]], close: Callable[[], ObjectRef[Any]], ahead: int
    ) -> None:
        self._calls: tuple[Callable[[], ObjectRef[Any]], Callable[[], ObjectRef[Any]]] | None = request, close
        self._items = deque(request() for _ in range(ahead))

    def close(self) -> None:
        """Ends the generator. This also happens when the stream is dropped."""
        calls, self._calls = self._calls, None
        if calls is not None:
            while self._items:
                self._items.pop().cancel()
            calls[1]()._handle.mark_read()

    def __iter__(self) -> Stream[T_co]:
        return self

    def __next__(self) -> T_co:
        with suppress(EndOfStream), self._advancing():
            return get(self._items[0])
        raise StopIteration

    def __aiter__(self) -> Stream[T_co]:
        return self

    async def __anext__(self) -> T_co:
        with suppress(EndOfStream), self._advancing():
            return await self._items[0]
        raise StopAsyncIteration

    def __reduce__(self) -> Any:
        raise TypeError("a stream can be read only by the process that started it")

    def __del__(self) -> None:
        # The modules that this needs may be gone when the interpreter exits.
        with suppress(Exception):
            self.close()

    @contextmanager
    def _advancing(self) -> Iterator[None]:
        """Moves on after an item was read. An error ends the stream; an interrupt loses nothing."""
        if self._calls is None:
            raise EndOfStream
        try:
            yield
        except Exception:
            self.close()
            raise
        self._items.popleft()
        self._items.append(self._calls[0]())
