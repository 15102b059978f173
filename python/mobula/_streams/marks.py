"""Tells bytes from text in an event, for a sink that has columns of bytes.

Events are JSON between steps, where bytes are Base64. A carriage return before such a string marks it. That
is white space to every parser, and the node removes it from all that it reads and writes. `BYTES_MARK` in
`features/streams/connectors/src/output.rs` is the other side.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgspec

from .._serving.answers import to_json
from .events import decode, encode_event, pack
from .setting import current

BYTES = (bytes, bytearray, memoryview)
MARKED = re.compile(rb'\r"[^"]*"')
# How bytes begin in MessagePack. Other data may look the same, which only costs time.
PACKED_BYTES = re.compile(rb"[\xc4-\xc6]")


class Marks:
    def __init__(self) -> None:
        self.is_on = False
        #: Does what `encode_event` does, and once marking has started, marks the bytes within the event.
        self.encode: Callable[[Any], str] = encode_event
        #: The strings of the current event that stand for bytes, by their ids. Code gets them as Base64, and
        #: they are still bytes if it passes them on unchanged. Equal text is no such string.
        self.received: dict[int, str] = {}

    def reader(self, read: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
        """Returns a function that reads an event as `read` does, and notes which strings stand for bytes."""

        def read_and_note(line: bytes) -> Any:
            event = read(line)
            self.received = {}
            # A declared class gets bytes as such.
            if read is decode and b"\r" in line:
                self._note(event, decode(MARKED.sub(b"null", line)))
            return event

        return read_and_note if self.is_on else read

    def encode_with_marks(self, event: Any) -> str:
        text = encode_event(event)
        if text[0] in "[{" and (self.received or _may_have_bytes(event)):
            return self._marked(event) or text
        return text

    def _note(self, value: Any, without_bytes: Any) -> None:
        if isinstance(value, dict):
            for key, it in value.items():
                self._note(it, without_bytes[key])
        elif isinstance(value, list):
            for it, other in zip(value, without_bytes):
                self._note(it, other)
        elif isinstance(value, str) and without_bytes is None:
            self.received[id(value)] = value

    def _marked(self, value: Any) -> str | None:
        """Returns the JSON of a value with its marks, or `None` if it has no bytes."""
        # Which event was read last before a timer depends on how the events were batched.
        if isinstance(value, BYTES) or (id(value) in self.received and not current.is_timer):
            return f"\r{encode_event(value)}"
        if value is None or isinstance(value, (str, int, float)):
            return None
        if not isinstance(value, (dict, list, tuple)):
            return self._marked(msgspec.to_builtins(value, builtin_types=BYTES, enc_hook=to_json))
        items = list(value.values() if isinstance(value, dict) else value)
        marked = list(map(self._marked, items))
        if not any(marked):
            return None
        texts = [text or encode_event(it) for text, it in zip(marked, items)]
        if not isinstance(value, dict):
            return f"[{','.join(texts)}]"
        names = (encode_event({key: 0})[1:-2] for key in value)
        return f"{{{','.join(name + text for name, text in zip(names, texts))}}}"


def start_marking(_: object) -> None:
    """As a part of a definition, this makes each process of its stream mark bytes."""
    marks.is_on, marks.encode = True, marks.encode_with_marks


def _may_have_bytes(event: Any) -> bool:
    try:
        return PACKED_BYTES.search(pack(event)) is not None
    except (TypeError, ValueError, OverflowError):
        return True


marks = Marks()
