"""Trains on three nodes that are drained, killed and replaced, as spot machines are."""

import itertools
import os
import signal
import time

import mobula
from mobula.train import run
from nodes import Nodes

from support import PATIENCE_S

SIGNALS = {"drain": signal.SIGTERM, "kill": signal.SIGKILL}


def own_node():
    """Returns the name that the test has given to the node of this process."""
    status = mobula.status()
    return next(node["labels"][0] for node in status["nodes"] if node["id"] == status["node"])


class Course:
    """What a training function needs from the test: its steps, and where to note those that it has done."""

    def __init__(self, folder, end=None):
        self.folder, self.end = folder, end

    def steps(self, me):
        """Without an end, they go on until the test has had all its disturbances."""
        self.attempt, self.node = me.gather(os.getpid())[0], own_node()
        for step in itertools.count(me.first_step):
            if step == self.end or (self.end is None and me.gather((self.folder / "enough").exists())[0]):
                return
            yield step

    def report(self, me, step, **saved):
        with open(self.folder / f"steps-{me.rank}", "a") as log:
            print(self.attempt, step, file=log)
        me.report(step, attempt=self.attempt, node=self.node, **saved)


class Spot(Nodes):
    def setUp(self):
        super().setUp()
        self.named = {}

    def add_node(self, *flags):
        name = f"node-{len(self.named)}"
        self.start(name, arguments=("python", *flags))
        self.named[name] = list(self.nodes.values())[-1]

    def disturb(self, name, kind):
        node = self.named[name]
        node.send_signal(SIGNALS[kind])
        self.addresses.remove(node.address)
        return node

    def check_disturbed_run(self, train, workers, disturbances, interval_s):
        """Requires that only a kill repeats steps, and that `train` returns the same as in a calm run."""
        for _ in range(3):
            self.add_node()
        self.join()
        schedule = Schedule(self, disturbances, interval_s, rank=workers - 1)
        options = {"workers": workers, "cpus": 2, "restarts": disturbances.count("kill")}
        disturbed = run(train, args=[Course(self.folder)], on_report=schedule.follow, **options)
        self.assertEqual(disturbed.moves, disturbances.count("drain"))
        for kind, node in zip(disturbances, schedule.nodes):
            self.assertEqual(node.wait(PATIENCE_S), 0 if kind == "drain" else -signal.SIGKILL)
        for rank in range(workers):
            attempts = self.steps_of_attempts(rank)
            print(f"rank {rank}:", *(f"{it[0]}-{it[-1]}" for it in attempts), "with", *disturbances)
            self.assertEqual(len(attempts), len(disturbances) + 1)
            for kind, before, after in zip(disturbances, attempts, attempts[1:]):
                self.assertTrue(kind == "kill" or after[0] > before[-1], (rank, before[-1], after[0]))
        calm = run(train, args=[Course(self.folder, attempts[-1][-1] + 1)], **options)
        self.assertEqual((calm.values, calm.moves, calm.failures), (disturbed.values, 0, []))

    def steps_of_attempts(self, rank):
        lines = [line.split() for line in (self.folder / f"steps-{rank}").read_text().splitlines()]
        return [[int(step) for _, step in group] for _, group in itertools.groupby(lines, lambda it: it[0])]


class Schedule:
    """Disturbs each attempt once it has trained for an interval, and replaces the node of one rank."""

    def __init__(self, test, disturbances, interval_s, rank):
        self.test, self.left, self.interval_s, self.rank = test, list(disturbances), interval_s, rank
        self.began, self.disturbed, self.nodes = {}, None, []

    def follow(self, report):
        attempt = report.metrics["attempt"]
        if report.rank != self.rank or attempt == self.disturbed:
            return
        if attempt not in self.began:
            # Only the next report shows that all ranks have noted a step, since they gather before each one.
            self.began[attempt] = time.monotonic()
        elif not self.left:
            (self.test.folder / "enough").touch()
        elif time.monotonic() - self.began[attempt] >= self.interval_s:
            self.disturbed = attempt
            self.nodes.append(self.test.disturb(report.metrics["node"], self.left.pop(0)))
            self.test.add_node()
