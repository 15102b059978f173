"""The windows, against the vectors that Rust shares and against naive models."""

import json
import random
import unittest
from base64 import b64encode
from dataclasses import dataclass
from decimal import Decimal
from itertools import groupby
from math import inf, nan
from pathlib import Path
from struct import pack

from mobula import streams
from mobula.streams import Decayed, Session, Sliding, Stats, Tumbling, Window

VECTORS = Path(__file__).parents[2] / "features/streams/tests/windows.json"
KINDS = {"sliding": Sliding, "tumbling": Tumbling, "session": Session, "decayed": Decayed}


def restored(window, like=None):
    return type(window).load(json.loads(json.dumps(window.dump(), allow_nan=False)), like)


def plain(result):
    if isinstance(result, Window):
        return [result.start, result.end, *result.value.dump()]
    return result.dump() if isinstance(result, Stats) else result


def summary(events):
    values = [value for _, value in events]
    return Stats(len(values), sum(values), min(values, default=0), max(values, default=0))


def generated(span):
    chance, now = random.Random(span), -10 * span
    for _ in range(400):
        now += chance.randint(0, 2 * span if chance.random() < 0.05 else span // 30)
        yield now, chance.randint(-100, 100)


class Windows(unittest.TestCase):
    def test_windows_agree_with_the_shared_vectors(self):
        for case in json.loads(VECTORS.read_text()):
            window = KINDS[case["kind"]](milliseconds=case["span"])
            for method, *arguments in case["steps"]:
                if method == "span":
                    window = restored(window, type(window)(milliseconds=arguments[0]))
                    continue
                expected = None if method == "add" and len(arguments) == 2 else arguments.pop()
                for it in (restored(window), window):
                    self.assertEqual(plain(getattr(it, method)(*arguments)), expected, case["name"])

    def test_sliding_and_decayed_agree_with_a_model_that_keeps_every_value(self):
        chance = random.Random(1)
        for span in (1, 7, 1_000, 3_600_000):
            sliding, decayed, events = Sliding(milliseconds=span), Decayed(milliseconds=span), []
            for now, value in generated(span):
                events.append((now - chance.choice([0, 0, 0, chance.randrange(2 * span)]), value))
                sliding.add(*events[-1])
                decayed.add(*events[-1])
                self.assertLessEqual(len(sliding.dump()[1:]), 60)
                for at in (now, now + chance.randint(0, span)):
                    recent = [it for it in events if it[0] * 60 // span > at * 60 // span - 60]
                    self.assertEqual(sliding.at(at), summary(recent))
                    weighted = sum(value * 0.5 ** ((at - time) / span) for time, value in events)
                    self.assertAlmostEqual(decayed.at(at), weighted)

    def test_tumbling_and_session_agree_with_a_model_that_keeps_every_value(self):
        tumbling, session, visits = Tumbling(seconds=1), Session(seconds=1), []
        for time, value in generated(1_000):
            tumbling.add(time, value)
            session.add(time, value)
            if not visits or time - visits[-1][-1][0] >= 1_000:
                visits.append([])
            visits[-1].append((time, value))
        for start, group in groupby(generated(1_000), lambda it: it[0] // 1_000 * 1_000):
            self.assertEqual(tumbling.close(start + 1_000), Window(start, start + 1_000, summary(group)))
        for visit in visits:
            end = visit[-1][0] + 1_000
            self.assertEqual(session.close(end), Window(visit[0][0], end, summary(visit)))

    def test_the_stored_values_stay_the_same(self):
        stored = {
            Sliding: json.dumps([1000, b64encode(pack("<10d", 0, 1, 2, 2, 2, 500, 2, 6, 2, 4)).decode()]),
            Tumbling: "[1000, null, [0, 1000, 3, 8.0, 2.0, 4.0]]",
            Session: "[1000, null, [0, 1500, 3, 8.0, 2.0, 4.0]]",
            Decayed: "[1000, 500, 7.414213562373095]",
        }
        for kind, text in stored.items():
            window = kind(seconds=1)
            for time, value in [(0, 2), (500, Decimal(2)), (500, 4.0), (500, nan), (500, inf)]:
                window.add(time, value)
            self.assertEqual(json.dumps(window.dump()), text)
            self.assertEqual(kind.load(json.loads(text)), window)

    def test_closed_windows_keep_their_stored_form(self):
        window = Tumbling.load([10, 10, [10, 20, 1, 2.0, 2.0, 2.0]])
        window.add(9, 1)
        self.assertEqual(window.close(20), Window(10, 20, Stats(1, 2, 2, 2)))
        self.assertEqual(window.dump(), [10, 10, 3, [[10, 20, 1, False, 1, 2, 2, 2]], [], None, 0])

    def test_a_sliding_window_of_format_1_is_read(self):
        window = Sliding.load([1000, [0, 2.0], [500, 2, 6.0, 2.0, 4.0]])
        self.assertEqual((window.at(999), window.at(1000)), (Stats(3, 8, 2, 4), Stats(2, 6, 2, 4)))

    def test_text_is_refused_and_changes_nothing(self):
        for kind in KINDS.values():
            window = kind(hours=1)
            self.assertRaises(TypeError, window.add, 0, "12")
            self.assertRaises(TypeError, window.add, "2025-01-01", 12)
            self.assertEqual(window, kind(minutes=60))

    def test_each_state_gets_its_own_window(self):
        for name, kind in KINDS.items():
            declared = getattr(streams, name)(days=0.5)

            @dataclass
            class State:
                window: object = declared

            State().window.add(0, 1)
            self.assertEqual(State().window, kind(hours=12))

    def test_a_length_is_checked_where_it_is_declared(self):
        for length in ({}, {"hours": -1}, {"milliseconds": 0.2}, {"days": inf}, {"days": nan}):
            self.assertRaisesRegex(ValueError, "at least 1 ms", streams.sliding, **length)
