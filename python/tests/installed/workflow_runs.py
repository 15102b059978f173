"""Leads many runs of generated programs through one node, and disturbs each of them at one point.

A *point* is an event with the label of a node: a body `begins`, the code `waits` for a signal or a timer, or
a race or a timeout `interrupts` its parts. This module only brings about orders of events. Any other order
is just as valid, so it does not matter for the verdict if a run misses its point on a busy machine.
"""

from __future__ import annotations

import asyncio
import collections
import itertools
import json
import random
import time
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from typing import NamedTuple

import mobula
from mobula._runtime.driver import current
from workflow_programs import CALLS, EDITS, HOUR_S, SHORT_S, SOCKET, Node, counter, input_of, interpret

from support import PATIENCE_S

RUNS_AT_A_TIME = 64
#: How long a run is silent before the test looks whether one of its children is stuck.
SILENCE_S = 0.5
#: How long a run is silent before all its gates open. A run in doubt interrupts nothing any more, and is
#: not shown as stuck before its other bodies have ended.
HOLD_S = 3
#: The duration that a short timer gets if a crash or a cancellation is to come while it runs.
STRETCHED_S = 2
#: The label of the wait that is added to a program, so that it is replayed from there.
PAUSE = 99


class Disturbance(NamedTuple):
    text: str
    cancel_at: tuple[str, int] | None = None
    crash_at: tuple[str, int] | None = None
    #: Whether the gates open without waiting until the cancellation is stored.
    is_racing: bool = False


class Run:
    """One run of a program, with its ledger."""

    def __init__(self, seed, number, program, disturbance):
        self.seed, self.program, self.disturbance = seed, program, disturbance
        self.id, self.events, self.has_news = f"{seed}-{number}", collections.deque(), asyncio.Event()
        self.nodes = {node.label: node for node, _ in program.walk()}
        self.above = {node.label: above for node, above in program.walk()}
        #: The points that the run has passed, and what opens each of the gates at which it waits.
        self.points, self.gates = [], []
        #: The labels of the races and timeouts that hold nothing back any more.
        self.decided = set()
        #: Each replay asks for its signals again, and sending one again could cause the next replay.
        self.signalled = set()
        self.is_cancelled = self.has_crashed = self.is_over = self.hangs = False
        #: The ledger: how often each body has begun, and the counts that the entities have stored.
        self.begun, self.counts = collections.Counter(), {}
        #: The ids of its workflows, by the label of the child. The run itself has the label 0.
        self.workflows = collections.defaultdict(set, {0: {self.id}})
        #: What the journal says about these before the crash and in the end, by id.
        self.before, self.after = {}, {}
        #: The labels of the timers whose durations change with the crash.
        self.edited = []

    def variants(self):
        """Yields the runs that disturb this program at each of the points that this run has passed."""
        variants = [variant for point in sorted(self.points) for variant in self._disturbed_at(point)]
        for number, (program, disturbance) in enumerate(variants, 1):
            yield Run(self.seed, number, program, disturbance)

    def _disturbed_at(self, point):
        event, label = point
        program, node, pause = self.program, self.nodes[label], Node("signal", PAUSE)
        place, paused = f"when #{label} {event}", ("waits", PAUSE)
        if event == "waits" and node.seconds == SHORT_S:
            yield _stretched(program, [node]), Disturbance(f"a crash {place}", crash_at=point)
        elif event != "waits" or not node.parts:
            yield program, Disturbance(f"a crash {place}", crash_at=point)
        if event == "waits" and node.parts:
            # The first point inside this timeout is the same moment.
            return
        if event == "begins":
            pausing = program.replacing(label, Node("finally", PAUSE - 1, (node, pause)))
            yield pausing, Disturbance(f"a replay after #{label}", crash_at=paused)
        cancel = f"a cancellation {place}"
        yield _stretched(program, self.above[label]), Disturbance(cancel, point)
        ending_late = Node("finally", PAUSE - 1, (program, pause))
        combinations = [
            (program, Disturbance(f"{cancel}, which races with what follows", point, is_racing=True)),
            (program, Disturbance(f"{cancel}, and a crash", point, point)),
            (ending_late, Disturbance(f"{cancel}, and a replay at the end", point, paused)),
        ]
        yield random.Random(f"{self.seed} {place}").choice(combinations)

    def hear(self, event, label, detail, writer):
        if event == "starts":
            self.workflows[label].add(detail)
            return
        if event == "begins":
            self.begun[label] += 1
            detail = partial(_open_gate, writer, detail)
            if self.is_over:
                return detail()
        self.events.append((event, label, detail))
        self.has_news.set()

    async def advance(self):
        """Returns when the run is over, or when it has come to the point of its crash."""
        ending = asyncio.create_task(self._await_end())
        ending.add_done_callback(lambda _: self.has_news.set())
        heard_at = time.monotonic()
        try:
            while not self.is_over:
                self.has_news.clear()
                await self._open_gates()
                if ending.done():
                    ending.result()
                    self.is_over = True
                elif self.events:
                    heard_at = time.monotonic()
                    if await self._pass(*self.events.popleft()):
                        return
                elif await self._stays_silent():
                    silence = time.monotonic() - heard_at
                    if silence > HOLD_S:
                        self.decided.update(self.nodes)
                    self.hangs = silence > PATIENCE_S
                    self.is_over = self.hangs or await self._has_stuck_child()
            while self.events:
                self._note(*self.events.popleft())
            await self._open_gates()
        finally:
            ending.cancel()

    async def _await_end(self):
        with suppress(mobula.WorkflowFailed, mobula.WorkflowCancelled, mobula.WorkflowStuck):
            await interpret.at(self.id)

    async def _stays_silent(self):
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self.has_news.wait(), SILENCE_S)
        return not self.has_news.is_set()

    async def _has_stuck_child(self):
        """The parent of such a child waits for an operator too, although it is not stuck itself."""
        children = [id for label, ids in self.workflows.items() if label for id in ids]
        for id in children:
            # The code of a child begins before its start is stored.
            with suppress(mobula.WorkflowNotFound):
                if (await interpret.at(id).info_async()).status == "stuck":
                    return True
        return False

    def _note(self, event, label, detail):
        if event == "begins":
            self.gates.append((label, detail))
        elif event in ("interrupts", "ends"):
            self.decided.add(label)
        elif self.nodes[label].form == "signal" and label not in self.signalled:
            self.gates.append((label, partial(self._signal, detail, label)))

    async def _pass(self, event, label, detail):
        """Disturbs the run if this is its point. Returns whether it has to wait here for the crash."""
        self._note(event, label, detail)
        point = (event, label)
        if event == "ends" or point in self.points:
            return False
        self.points.append(point)
        if point == self.disturbance.cancel_at:
            self.is_cancelled = True
            racing = [self._open_gates()] if self.disturbance.is_racing else []
            await asyncio.gather(self._cancel(), *racing)
        if point != self.disturbance.crash_at or self.has_crashed:
            return False
        # The answer follows a commit, so the journal then has the timers that the code has just reached.
        await interpret.at(self.id if event == "begins" else detail).status_async()
        return True

    async def _signal(self, id, label):
        # A child whose start a crash has undone starts again, and then asks for the signal again.
        with suppress(mobula.WorkflowEnded, mobula.WorkflowNotFound):
            await interpret.at(id).signal_async(str(label), True, key=str(label))
            self.signalled.add(label)

    async def _cancel(self):
        with suppress(mobula.WorkflowEnded):
            await interpret.at(self.id).cancel_async()

    async def _open_gates(self):
        gates, self.gates = self.gates, []
        for label, open_gate in gates:
            if self._is_held(label):
                self.gates.append((label, open_gate))
            elif sending := open_gate():
                await sending

    def _is_held(self, label):
        """What is inside a short timeout, or is to lose a race, waits until it has been interrupted."""
        path = (*self.above[label], self.nodes[label])
        if self.is_over or self.is_cancelled or any(node.label in self.decided for node in path):
            return False
        return any(
            part == node.parts[1] if node.form == "race" else node.form == "timeout" and node.seconds < HOUR_S
            for node, part in itertools.pairwise(path)
        )


def _stretched(program, nodes):
    """The nodes are in the order from the outermost to the innermost."""
    for node in nodes:
        if node.seconds == SHORT_S:
            program = program.replacing(node.label, node._replace(seconds=STRETCHED_S))
    return program


def _open_gate(writer, number):
    if not writer.is_closing():
        writer.write(b"%d\n" % number)


class Conductor:
    """Owns a node with a new journal, and the socket on which its processes reach the test."""

    def __init__(self, folder):
        self.folder, self.runs, self.listeners = folder, {}, []
        self.slots = asyncio.Semaphore(RUNS_AT_A_TIME)

    @asynccontextmanager
    async def running(self):
        async with await asyncio.start_unix_server(self._listen, self.folder / SOCKET):
            self._start_node({})
            try:
                yield self
            finally:
                await self._kill_node()

    async def perform(self, runs):
        """Leads the runs to their ends, and fills in what the journal and the entities say about them."""
        self.runs.update((run.id, run) for run in runs)
        if crashing := [run for run in runs if run.disturbance.crash_at]:
            await self._crash(crashing)
        others = self._for_each(self._start, [run for run in runs if not run.disturbance.crash_at])
        await asyncio.gather(others, *(run.advance() for run in crashing if not run.is_over))
        infos = await _infos()
        for run in runs:
            run.after = _select(infos, run)
        await self._for_each(_read_counts, runs)

    async def _crash(self, runs):
        """One crash serves all runs. Those whose timers are to be running then start last."""
        timed = [run for run in runs if any(node.seconds == STRETCHED_S for node in run.nodes.values())]
        await self._for_each(self._start, [run for run in runs if run not in timed])
        await self._for_each(self._start, timed)
        infos = await _infos()
        await self._kill_node()
        for run in runs:
            run.before, run.has_crashed = _select(infos, run), True
            # Only a timer that the journal has for certain has a first deadline.
            reached = {label for info in run.before.values() for label, _ in trace_of(info)}
            run.edited = sorted(label for label in reached if run.nodes[label].seconds)
        self._start_node({run.id: run.edited for run in runs})

    async def _start(self, run):
        await interpret.start_async(run.id, input_of(self.folder, run.id, run.program))
        await run.advance()

    async def _for_each(self, function, runs):
        async def call(run):
            async with self.slots:
                await function(run)

        await asyncio.gather(*map(call, runs))

    async def _listen(self, reader, writer):
        self.listeners.append(asyncio.current_task())
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError):
            while True:
                run, *message = json.loads(await reader.readuntil())
                self.runs[run].hear(*message, writer)

    def _start_node(self, edits):
        (self.folder / EDITS).write_text(json.dumps(edits))
        mobula.init(journal=self.folder / "journal.db", cpus=1)
        self.node = current().node

    async def _kill_node(self):
        """Returns when its processes have ended too, and the ledger has all that they have done."""
        self.node.kill()
        mobula.shutdown()
        await asyncio.wait_for(asyncio.gather(*self.listeners), PATIENCE_S)


def trace_of(info):
    """Returns the entries of the trace that a workflow has published, as labels with what has happened."""
    entries = (entry.split(":") for entry in info.published.get("trace", "").split())
    return [(int(label), what) for label, what in entries]


async def _infos():
    return {info.id: info async for info in mobula.list_workflows_async(interpret)}


def _select(infos, run):
    return {id: infos[id] for ids in run.workflows.values() for id in ids if id in infos}


async def _read_counts(run):
    """An entity answers only after a call that is still under way, so a late effect counts too."""
    for label in [label for label in run.begun if run.nodes[label].form in CALLS]:
        run.counts[label] = await counter(run.id, label).read.call_async()
