"""Notes what a process is handling, in a file that its node reads if the process ends, fails or hangs.

The file has the index of an event or one of the constants, and then the time of a timer, and a key.
"""

from __future__ import annotations

import mmap

NOTHING, TIMER, STATE = -1, -2, -3
BYTES = 16 + 256


class Cursor:
    def __init__(self, path: str) -> None:
        with open(path, "r+b", buffering=0) as file:
            file.write(bytes(BYTES))
            self._bytes = mmap.mmap(file.fileno(), BYTES)
        #: Loops assign to its first item, which costs much less than a call.
        self.numbers = memoryview(self._bytes).cast("q")
        self.clear()

    def set_timer(self, time: int, key: str) -> None:
        text = key.encode() + b"\0"
        self._bytes[16 : 16 + len(text)] = text
        self.numbers[1], self.numbers[0] = time, TIMER

    def set_key(self, key: str) -> None:
        """Notes that it is about the state of a key, and no event."""
        self.set_timer(0, key)
        self.numbers[0] = STATE

    def clear(self) -> None:
        self.numbers[0] = NOTHING
