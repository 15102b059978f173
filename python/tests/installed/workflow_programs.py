"""A grammar of workflow programs, and the workflow that interprets them.

The interpreter publishes a *trace* of what its code has seen. The journal stores that with the steps, so it
is what the run reports. The code and the bodies of its steps also tell the test where they are, over a Unix
socket, and each body waits there until the test lets it go on.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import random
import socket
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import mobula

SHORT_S = 0.02
HOUR_S = 3_600
SOCKET, EDITS = "socket", "edits.json"

#: The forms that have a body, with their weights.
STEPS = {"step": 3, "step that fails": 3, "step that is retried": 1}
ONCE_STEPS = {"once": 6, "once that refuses": 1, "once that raises": 0.3, "once that writes an object": 0.7}
CALLS = {"call": 4, "call that refuses": 1}
LEAVES = {**STEPS, **ONCE_STEPS, **CALLS, "sleep": 1.5, "signal": 2}
COMPOUNDS = {"sequence": 3, "gather": 2, "race": 2, "timeout": 3, "finally": 3, "except": 1, "child": 3}

FAILING = ("step that fails", "once that refuses", "call that refuses")
#: These have their effect, and then lose their result.
DOUBTFUL = ("once that raises", "once that writes an object")


class Node(NamedTuple):
    """A program, or a part of one. Its label is unique in the program."""

    form: str
    label: int
    parts: tuple[Node, ...] = ()
    seconds: float | None = None

    @classmethod
    def from_json(cls, fields):
        form, label, parts, seconds = fields
        return cls(form, label, tuple(map(cls.from_json, parts)), seconds)

    def walk(self, above=()):
        """Yields each node with those that contain it, the outermost first."""
        yield self, above
        for part in self.parts:
            yield from part.walk((*above, self))

    def replacing(self, label, other):
        if self.label == label:
            return other
        return self._replace(parts=tuple(part.replacing(label, other) for part in self.parts))

    def title(self):
        return f"#{self.label} {self.form}" + (f" ({self.seconds:g} s)" if self.seconds else "")

    def __str__(self):
        return "\n".join("    " * len(above) + node.title() for node, above in self.walk())


class Grammar:
    """Generates the program of a seed. Every program ends without waiting for a timer of an hour."""

    def __init__(self, seed):
        self.random, self.labels = random.Random(seed), itertools.count(1)

    def program(self):
        return self.finite(self.random.randint(2, 6))

    def finite(self, size):
        """Returns a part that ends by itself. Each compound in it uses up some of the size."""
        if size <= 1:
            return self.leaf()
        form, label = self.choose(COMPOUNDS), next(self.labels)
        if form in ("child", "except"):
            return Node(form, label, (self.finite(size - 1),))
        if form == "timeout":
            if self.random.random() < 0.3:
                return Node(form, label, (self.finite(size - 1),), HOUR_S)
            return Node(form, label, (self.interrupted(size - 1),), SHORT_S)
        first = self.random.randint(1, size - 1)
        second = self.interrupted if form == "race" else self.finite
        return Node(form, label, (self.finite(first), second(size - first)))

    def interrupted(self, size):
        """Returns a part that a short timeout or the winner of a race is going to cancel."""
        return self.endless(size) if self.random.random() < 0.3 else self.finite(size)

    def endless(self, size):
        """Returns a part that ends only if it fails or is cancelled."""
        label = next(self.labels)
        if size <= 1:
            return Node("sleep", label, seconds=HOUR_S)
        form = self.random.choice(["sequence", "finally", "child"])
        if form == "sequence":
            # A part that could catch the cancellation must not come before the endless one.
            first = self.leaf() if size == 2 else Node("child", next(self.labels), (self.finite(size - 2),))
            return Node(form, label, (first, self.endless(1)))
        body = self.endless(size - 1)
        return Node(form, label, (body, self.leaf()) if form == "finally" else (body,))

    def leaf(self):
        form = self.choose(LEAVES)
        seconds = {"sleep": SHORT_S, "signal": self.random.choice([None, HOUR_S])}.get(form)
        return Node(form, next(self.labels), seconds=seconds)

    def choose(self, weights):
        return self.random.choices(list(weights), list(weights.values()))[0]


class Line:
    """The connection of one process to the test."""

    def __init__(self, folder):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(str(Path(folder, SOCKET)))
        #: The labels of the timers whose durations this process computes differently, by run.
        self.edits = json.loads(Path(folder, EDITS).read_text())
        self.gates, self.numbers, self.unread = {}, itertools.count(), b""
        # Thousands of steps fail on purpose.
        logging.getLogger("mobula.workflows").setLevel(logging.CRITICAL)

    def tell(self, run, event, label, detail=None):
        self.socket.sendall(json.dumps([run, event, label, detail]).encode() + b"\n")

    async def pass_gate(self, run, label):
        loop, number = asyncio.get_running_loop(), next(self.numbers)
        if number == 0:
            loop.add_reader(self.socket, self.open_gates)
        self.gates[number] = gate = asyncio.Event()
        self.tell(run, "begins", label, number)
        await gate.wait()

    def open_gates(self):
        data = self.socket.recv(65_536)
        if not data:
            asyncio.get_running_loop().remove_reader(self.socket)
        *numbers, self.unread = (self.unread + data).split(b"\n")
        for number in numbers:
            self.gates.pop(int(number)).set()


line_to = cache(Line)


async def body(folder: str, run: str, form: str, label: int) -> int:
    """Its effect is its arrival at the gate, which the test enters into the ledger."""
    await line_to(folder).pass_gate(run, label)
    if form == "once that refuses":
        raise mobula.Fatal("nothing has happened")
    if form == "once that writes an object":
        mobula.current_step().write(object())
    is_first_of_two = form == "step that is retried" and mobula.current_step().attempt == 1
    if is_first_of_two or form in ("step that fails", "once that raises"):
        raise ValueError("this fails on purpose")
    return label


@mobula.entity("programs.counter")
class Counter:
    """Each call in a program has an entity of its own, whose state is the ledger of that call."""

    count: int = 0

    async def add(self, folder: str, run: str, form: str, label: int) -> int:
        self.count += 1
        await line_to(folder).pass_gate(run, label)
        if form == "call that refuses":
            raise mobula.Fatal("nothing has happened")
        return label

    async def read(self) -> int:
        return self.count


def counter(run, label):
    return Counter.at(f"{run}/{label}")


def input_of(folder, run, program, label=0):
    """The label is that of the child which runs this program, or 0."""
    return json.dumps([str(folder), run, program, label])


@mobula.workflow("programs.interpreter/1")
async def interpret(flow: mobula.Flow, input: str) -> int:
    folder, run, program, label = json.loads(input)
    interpreter = Interpreter(flow, folder, run)
    interpreter.line.tell(run, "starts", label, flow.id)
    await interpreter.perform(flow, Node.from_json(program))
    return label


class Interpreter:
    """Runs the part of a program that belongs to one workflow.

    The trace has an entry `LABEL:reached` for each node, and then one with its outcome: `value`, `failure`,
    `unknown`, `cancellation`, `timeout` or `garbage`. A timer that fires adds `fired`.
    """

    def __init__(self, flow, folder, run):
        self.flow, self.folder, self.run = flow, folder, run
        self.line, self.trace = line_to(folder), []

    async def perform(self, flow, node):
        self.record(node, "reached")
        try:
            result = await self.evaluate(flow, node)
        except asyncio.CancelledError:
            self.record(node, "cancellation")
            raise
        except mobula.StepFailed as error:
            self.record(node, "unknown" if error.is_unknown else "failure")
            raise
        except asyncio.TimeoutError:
            self.record(node, "timeout")
        else:
            self.record(node, "value" if result == node.label else "garbage")

    async def evaluate(self, flow, node):
        """Returns the label of the node, by way of the journal if the node has a result there."""
        form, label = node.form, node.label
        arguments = (self.folder, self.run, form, label)
        if form in STEPS:
            retries = 0 if form == "step that fails" else 1
            return await flow.options(retries=retries, pauses=(SHORT_S, SHORT_S)).step(body, *arguments)
        if form in ONCE_STEPS:
            return await flow.options(once=True).step(body, *arguments)
        if form in CALLS:
            return await flow.step(counter(self.run, label).add, *arguments)
        if form == "child":
            return await flow.child(interpret, input_of(self.folder, self.run, node.parts[0], label))
        await getattr(self, f"run_{form}")(flow, node)
        return label

    async def run_sleep(self, flow, node):
        self.tell("waits", node)
        await flow.sleep(self.duration(node))
        self.record(node, "fired")

    async def run_signal(self, flow, node):
        self.tell("waits", node)
        if await flow.signal(str(node.label), bool, timeout=self.duration(node)) is None:
            self.record(node, "fired")

    async def run_sequence(self, flow, node):
        for part in node.parts:
            await self.perform(flow, part)

    async def run_gather(self, flow, node):
        await asyncio.gather(*(self.perform(flow, part) for part in node.parts))

    async def run_race(self, flow, node):
        tasks = [asyncio.create_task(self.perform(flow, part)) for part in node.parts]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            self.tell("interrupts", node)
            await asyncio.wait(tasks)
        for task in tasks:
            if not task.cancelled():
                task.result()

    async def run_timeout(self, flow, node):
        def fire():
            self.record(node, "fired")
            self.tell("interrupts", node)

        # `wait_for` does not show that its time is up while it waits for an outcome, so a second timer does.
        seconds = self.duration(node)
        witness = asyncio.get_running_loop().call_later(seconds + SHORT_S / 4, fire)
        self.tell("waits", node)
        try:
            await asyncio.wait_for(self.perform(flow, node.parts[0]), seconds)
        finally:
            witness.cancel()
            self.tell("ends", node)

    async def run_finally(self, flow, node):
        try:
            await self.perform(flow, node.parts[0])
        finally:
            await self.perform(flow.options(despite_cancel=True), node.parts[1])

    async def run_except(self, flow, node):
        with suppress(mobula.StepFailed):
            await self.perform(flow, node.parts[0])

    def duration(self, node):
        """An edit makes a timer of an hour short, and any other an hour long."""
        if node.label not in self.line.edits.get(self.run, ()):
            return node.seconds
        return SHORT_S if node.seconds == HOUR_S else HOUR_S

    def record(self, node, what):
        self.trace.append(f"{node.label}:{what}")
        self.flow.publish("trace", " ".join(self.trace))

    def tell(self, event, node):
        self.line.tell(self.run, event, node.label, self.flow.id)
