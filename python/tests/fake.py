"""A node for tests: one end of a socket pair, and a process at the other one."""

import os
import signal
import socket
import subprocess
import sys
from collections import deque
from pathlib import Path

from mobula._process.pack import Extension, reader, writer
from mobula._process.wire import CREDIT, FAILED, HELLO, LOG, MESSAGE, PONG, READY, REPLY, START, Wire

FOLDER = Path(__file__).parent
# Nothing here takes longer unless it hangs.
PATIENCE_S = 30


class FakeNode:
    """Starts `program` as a node would. `with` it, and the process ends."""

    def __init__(self, program="workers.py", **variables):
        near, far = socket.socketpair()
        near.settimeout(PATIENCE_S)
        environment = {**os.environ, "PYTHONPATH": str(FOLDER.parent), "MOBULA_FD": str(far.fileno())}
        environment.update(variables)
        self.process = subprocess.Popen(
            [sys.executable, FOLDER / program],
            env=environment,
            pass_fds=[far.fileno()],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        far.close()
        self.wire = Wire(near.detach(), reader(Extension, dict), writer(None))
        self.wire.socket.settimeout(PATIENCE_S)
        # A node knows `LOG`.
        self.wire.skipped_from = LOG + 1
        self.frames = deque()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.wire.socket.close()
        if self.process.returncode is None:
            # Its own processes end with it, as those of a node do.
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
        self.process.stdout.close()

    def send(self, kind, number=0, *value):
        self.wire.push(kind, number, *value)
        self.wire.flush()

    def send_hello(self, **other):
        self.send(HELLO, 0, {"first": 1, "last": 1, "features": 1, "credit": 256, "new": None, **other})
        return self.next(HELLO)[2]

    def begin(self, kind, args=None, state=None, **other):
        """Has the process be an actor."""
        hello = self.send_hello()
        start = {"kind": kind, "protocol": "test/1", "args": args, "state": state, "actor": "a", "epoch": 1}
        self.send(START, 0, {**start, "silence_ms": 10_000, "new": 1, **other})
        self.next(READY)
        return hello

    def next(self, *kinds):
        """The next frame, which must be of one of these kinds: kind, number, value.

        Beats and credit are left out where they are not asked for.
        """
        while True:
            while not self.frames:
                self.wire.read(lambda *frame: self.frames.append(frame))
            frame = self.frames.popleft()
            if frame[0] in kinds:
                return frame
            assert frame[0] in (PONG, CREDIT), f"{frame} instead of {kinds}"

    def cast(self, message):
        self.send(MESSAGE, 0, message)

    def call(self, variant, *fields):
        """The answer to a message, or the error of its `FAILED`."""
        message = {variant: [*fields, reply(7)] if fields else reply(7)}
        self.send(MESSAGE, PATIENCE_S * 1000 << 32, message)
        ((_, _, value),) = self.answers(1)
        return value

    def answers(self, count):
        """The next frames, which must answer calls."""
        return [self.next(REPLY, FAILED) for _ in range(count)]

    def output(self):
        """What the process printed, once it has ended."""
        text, _ = self.process.communicate(timeout=PATIENCE_S)
        return text


def stream(*calls):
    """The right to answer several times."""
    return Extension(3, b"".join(call.to_bytes(8, "little") for call in calls))


def reply(call):
    """The right to answer a call."""
    return Extension(1, call.to_bytes(8, "little"))
