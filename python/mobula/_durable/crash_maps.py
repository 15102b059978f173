"""The maps of a crash test. Its engine waits while a step runs, so the test's own process keeps them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator
from typing import Any, NamedTuple

from . import values
from .attempts import current_step
from .requests import text_of


class Answered(NamedTuple):
    """Stands for a `Request` that has its answer."""

    answer: Any

    def wait(self) -> Any:
        return self.answer

    def __await__(self) -> Generator[Any, None, Any]:
        yield
        return self.answer


class CrashMaps:
    """Does what `features/durable/src/python/map.rs` does, with a crash point before each change."""

    def __init__(self, survives: Callable[[], bool]) -> None:
        self.survives = survives
        #: Is free only while the engine waits for an answer, since `survives` talks to it.
        self.lock = threading.Lock()
        self.maps: dict[str, dict[str, bytes]] = {}
        #: What the `once` calls of graphs have returned, by the keys of their records.
        self.results: dict[str, Any] = {}

    def request(self, map: str, action: str, fields: dict[str, Any]) -> Answered:
        # The second check is for a thread that has waited while its attempt ended.
        current_step()._check_running()
        with self.lock:
            current_step()._check_running()
            entries = self.maps.get(map, {})
            if action == "scan":
                found = [it for it in entries.items() if fields["start"] <= it[0] < fields["end"]]
                found = sorted(found, reverse=fields["reverse"])[: fields["limit"]]
                return Answered(text_of(values.packed({"entries": found, "has_more": False})))
            if self.survives():
                self.maps[map] = {**fields["add"], **entries, **fields["put"]} if action == "change" else {}
            return Answered(None)
