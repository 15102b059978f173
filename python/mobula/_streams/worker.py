"""The process of a reader, a worker or a sink. `features/streams/src/python/process.rs` is the other side."""

from __future__ import annotations

import gc
import sys
from io import StringIO
from typing import Any

from .._durable import apps
from .._durable.loading import load_app
from .._process.actor import Actor
from .._process.run import serve
from .._runtime import parcel
from .cursor import Cursor
from .errors import StreamStuck
from .events import Events, decode
from .marks import marks
from .typed import reader_of

# With the default of 700, each batch would make the collector look at its events and the states many times.
OBJECTS_PER_COLLECTION = 200_000


class Worker(Actor):
    def load(self, origin: dict[str, Any], cursor: str) -> None:
        if "App" in origin:
            app, name = origin["App"]
            load_app(**app)
            parts = apps.streams[name].parts
        else:
            parts, annotations = parcel.unpack(bytes(origin["Script"]))
            for cls, types in annotations.items():
                cls.__annotations__.update(types)
        self.cursor = Cursor(cursor)
        self.runners = [part.runner(*part.args, self.cursor) for part in parts]
        self.readers = [marks.reader(reader_of(part)) for part in parts]
        sys.stdout = self.printed = StringIO()
        gc.freeze()
        gc.set_threshold(OBJECTS_PER_COLLECTION)

    def work(self, number: int, method: str, values: bytes, details: bytes) -> dict[str, Any]:
        run = getattr(self.runners[number], method)
        self.cursor.clear()
        read = decode if method == "restore" else self.readers[number]
        try:
            lines = run(Events(bytes(values).split(b"\n")[:-1], read), **decode(details))
            answer: dict[str, Any] = {"Ok": _payload("\n".join(lines))}
            self.cursor.clear()
        except StreamStuck as error:
            answer = {"Err": str(error)}
        printed = self.printed.getvalue()
        self.printed.truncate(self.printed.seek(0))
        return {"lines": answer, "printed": _payload(printed)}


def _payload(text: str) -> memoryview:
    """A view may be larger than a frame. Half of a surrogate pair gets the escape that JSON has for it."""
    return memoryview(text.encode(errors="backslashreplace"))


if __name__ == "__main__":
    serve(Worker)
