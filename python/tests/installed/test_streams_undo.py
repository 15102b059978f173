"""A handler that fails is undone, whatever rounds, timers, late events and snapshots lie before it."""

import json
import random
import unittest
from dataclasses import dataclass, field
from types import SimpleNamespace
from unittest.mock import patch

from mobula._streams.events import Events, decode
from mobula._streams.stage import Stage


@dataclass
class Careful:
    """It sends all its calls in their order, and passes over those for which `Failing` fails."""

    calls: list[int] = field(default_factory=list)

    def handle(self, number, ctx):
        if number % 7:
            self.note(number, ctx)

    def wake(self, ctx):
        if ctx.time % 5:
            self.note(-ctx.time, ctx)

    def note(self, number, ctx):
        self.calls.append(number)
        ctx.emit([ctx.key, self.calls])
        if number > 0 and number % 3 == 0:
            ctx.wake_at(ctx.time + number % 10)
        if number % 31 == 0:
            ctx.forget()


@dataclass
class Failing(Careful):
    def handle(self, number, ctx):
        self.note(number, ctx)
        assert number % 7

    def wake(self, ctx):
        self.note(-ctx.time, ctx)
        assert ctx.time % 5


def stage_of(cls):
    return Stage(cls, SimpleNamespace(numbers=[0], set_key=lambda _: None, set_timer=lambda *_: None))


def run_round(stage, keys, times, lines, late, now):
    """Returns the outputs and the report."""
    details = {"watermark": now, "until": now, "unusual": late, "skipped_timers": [], "checked_keys": []}
    lateness = {"span": 0, "windows": 0, "results": 0}
    *sent, report = stage.run(Events(lines, decode), keys, times, lateness, False, None, **details)
    return sent, json.loads(report)


def outputs_of(cls, seed):
    draw, stage, now, outputs, failures = random.Random(seed), stage_of(cls), 0, [], 0
    for _ in range(30):
        times = sorted(now + draw.randint(1, 9) for _ in range(draw.randrange(8)))
        keys = [draw.choice("abc") for _ in times]
        lines = [b"%d" % draw.randint(1, 1000) for _ in times]
        late = [[index, time - 4, None, False] for index, time in enumerate(times) if draw.random() < 0.15]
        now += 9
        sent, report = run_round(stage, keys, times, lines, late, now)
        outputs, failures = outputs + sent, failures + len(report["bad"])
        if draw.random() < 0.1:
            stage.save(None)
    return outputs, failures


class Undo(unittest.TestCase):
    def test_calls_that_fail_leave_what_calls_that_do_nothing_leave(self):
        for seed in range(100):
            with patch("mobula._streams.stage.CALL_LOG_BYTES", 300 if seed % 2 else 1 << 20):
                (expected, _), (outputs, failures) = outputs_of(Careful, seed), outputs_of(Failing, seed)
            self.assertEqual(outputs, expected, seed)
            self.assertGreater(failures, 0, seed)

    def test_a_key_whose_first_event_fails_does_not_come_to_exist(self):
        stage, late = stage_of(Failing), [[2, 1, None, False]]
        run_round(stage, list("abcaa"), [1, 2, 3, 4, 5], [b"1", b"7", b"7", b"7", b"2"], late, 5)
        self.assertEqual({key: it.state.calls for key, it in stage.entries.items()}, {"a": [1, 2]})
