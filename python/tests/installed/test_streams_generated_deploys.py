"""Deploys random edits to random chains. Each result equals a plain computation, or is withheld and counted.

The chains have a lookup, optional fields and functions that fail, and half of them get late events.
`MOBULA_SEEDS=0..300` runs more of them, and `MOBULA_SEEDS=7` runs one.
"""

import json
import random
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from math import inf

from mobula import streams
from streams_app import append, written
from streams_chains import Stage, edited, is_event, survivors, time_of, unchanged, weighed
from streams_shops import KEYS, Shops
from test_streams import StreamCase
from test_streams_generated import chosen_seeds

from support import eventually

PHASE_MS, DELAY_MAX_MS, END_MS = 150, 40, 10_000
#: After these edits, late events still correct the windows from before.
HARMLESS = ("restart", "append stage")
#: These edits keep all state, and so need no `accept`.
SEAMLESS = (*HARMLESS, "add column", "remove column", "reorder columns", "swap column")


@dataclass
class Phase:
    """The time from the watermark of one deploy to that of the next."""

    edit: str
    stages: list
    start: int
    end: int
    #: For each stage, the time up to which it may lack input.
    gaps: dict
    #: For each stage and column, the start of the last window in which it may be null.
    nulls: dict
    status: streams.StreamStatus = None


def text_of(row):
    return json.dumps(row, sort_keys=True)


class Trial:
    """One chain with its input, its deploys and what its stages have sent."""

    def __init__(self, seed, folder):
        self.seed, self.chance, self.folder = seed, random.Random(seed), folder
        folder.mkdir()
        self.is_late, self.is_named = self.chance.random() < 0.5, self.chance.random() < 0.7
        self.shops = Shops(
            list(KEYS)[seed % len(KEYS)], self.chance.choice(["csv", "spaced csv", "json", "parquet"])
        )
        self.table = self.shops.write(folder)
        self.phases, self.inputs, self.final_until = [], defaultdict(list), 0

    def __str__(self):
        phases = "".join(f"\n{it.start}: {it.edit}, {it.stages}" for it in self.phases)
        return f"{self.shops}, late: {self.is_late}, named: {self.is_named}{phases}"

    def run(self):
        for is_last in False, False, True:
            self.deploy(self.plan(is_last))

    def plan(self, is_last):
        if self.phases:
            former = self.phases[-1]
            edit, stages = edited(self.chance, [it.stages for it in self.phases])
            phase = Phase(edit, stages, former.end, 0, dict(former.gaps), dict(former.nulls))
            self.note_gaps(phase, former)
        else:
            phase = Phase("start", [], 0, 0, {}, {})
            for _ in range(self.chance.randint(1, 3)):
                phase.stages.append(Stage.random(self.chance, phase.stages))
        phase.end = END_MS if is_last else phase.start + PHASE_MS + self.chance.randrange(20)
        self.phases.append(phase)
        return phase

    def note_gaps(self, phase, former):
        """Notes what the manual lets a deploy withhold."""
        if phase.edit not in HARMLESS:
            self.final_until = phase.start
        for number, stage in enumerate(phase.stages):
            if phase.stages[: number + 1] != former.stages[: number + 1]:
                phase.gaps[stage] = phase.start
                continue
            new = dict(set(stage.columns) - set(former.stages[number].columns))
            phase.nulls.update({(stage, name): phase.start for name in new})
            earlier = (it for past in self.phases for it in past.stages if it == stage)
            if any(name in new for it in earlier for name, _ in it.columns):
                # A function may have made any field of a column that is replaced.
                until, has_code = phase.start + stage.length, False
                for previous, later in zip(phase.stages[number:], phase.stages[number + 1 :]):
                    has_code |= later.before is not unchanged or previous.form == "join"
                    if has_code:
                        phase.gaps[later] = max(until, phase.gaps.get(later, until))
                    phase.nulls.update({(later, name): until for name, _ in later.columns})
                    until += later.length

    def source(self, name, phase, earliest):
        """Adds the events of a phase to a file, and returns its source."""
        chance, events, now = self.chance, [], phase.start + 1
        while now < min(phase.end, phase.start + PHASE_MS):
            delay = chance.randint(0, DELAY_MAX_MS) * (self.is_late and chance.random() < 0.25)
            event = {
                "time": max(now - delay, earliest + 1),
                "key": chance.randrange(3),
                "value": chance.randrange(50),
            }
            event.update(chance.choice([{}, {"device": None}, {"device": "phone"}]))
            events.append(
                {**event, **chance.choice([{}, {"country": "Chad"}]), "shop": chance.choice(self.shops.keys)}
            )
            now += chance.randrange(8)
        self.inputs[name] += events
        # The last row only moves the time, and has no partner in a join.
        path = append(self.folder / f"{name}.jsonl", [*events, {"time": phase.end + 1, "key": None}])
        return streams.json_lines(path).follow().time("time").disorder(0).idle_after(inf)

    def deploy(self, phase):
        stream = self.source("events", phase, self.final_until).filter(is_event)
        stream = stream.lookup(self.table, on="shop", prefix="shop_").map(weighed)
        for stage in phase.stages:
            other = self.source(stage.name, phase, phase.start) if stage.form == "join" else None
            sink = streams.json_lines(self.folder / stage.name)
            stream = stage.add_to(stream, other, self.is_named)
            stream = stream.branch(lambda it, sink=sink: it.changes().write(sink))
        stream = stream.workers(self.chance.choice([1, 1, 1, 2])).bad_rows_max(1).checkpoint_interval(0.05)
        with stream.start(f"chain-{self.seed}", journal=self.folder / "journal.db") as handle:
            eventually(lambda: self.advance(handle, phase))

    def advance(self, handle, phase):
        """Carries out the repair that the stream asks for, and returns whether the phase is over."""
        status = phase.status = handle.status()
        is_seamless = phase.edit in SEAMLESS or (phase.edit == "insert stage" and self.is_named)
        if status.state == "stuck" and "streams accept" in status.reason and not is_seamless:
            handle.accept()
        elif status.state == "stuck":
            assert "keep failing" in status.reason, status.reason
            handle.skip()
        return status.state == "running" and status.watermark == phase.end

    def sent_by(self, stage):
        """Returns the rows that a table would have in the end."""
        table = Counter()
        for row in written(self.folder / stage.name):
            change = -1 if row.pop("retracted") else 1
            table[text_of(row)] += change
            assert table[text_of(row)] >= 0, f"{stage.name} has retracted {row}, which it had not sent"
        return [json.loads(it) for it in table.elements()]

    def expected(self, phase):
        """Yields each stage with its results if nothing had changed, and up to when it may lack input."""
        rows, gap = survivors(weighed, map(self.shops.look_up, self.inputs["events"])), -inf
        for stage in phase.stages:
            results, gap = stage.compute(rows, self.inputs[stage.name]), max(gap, phase.gaps.get(stage, -inf))
            yield stage, results, gap
            rows, gap = [row for row, _ in results], gap + stage.length


class Deploys(StreamCase):
    def test_each_result_is_equal_or_withheld_and_counted(self):
        trials, totals = [Trial(seed, self.folder / str(seed)) for seed in chosen_seeds(6)], Counter()
        # Most of the time goes into starting processes, so two chains run at once.
        with ThreadPoolExecutor(2) as pool:
            for trial, run in [(it, pool.submit(it.run)) for it in trials]:
                with self.subTest(f"MOBULA_SEEDS={trial.seed}"):
                    try:
                        run.result()
                        self.check_counts(trial)
                        totals += self.check_results(trial)
                    except AssertionError as error:
                        raise AssertionError(f"{error}\n{trial}") from error
        self.assertGreater(totals["equal"], totals["withheld"])

    def check_counts(self, trial):
        events, misses = trial.inputs["events"], 0
        for warning in (it for phase in trial.phases for it in phase.status.warnings if "no row" in it):
            misses += 1 if warning.endswith("(once)") else int(warning.split("(")[-1].split()[0])
        self.assertEqual(misses, sum(it["shop"] == trial.shops.keys[-1] for it in events))
        self.assertGreaterEqual(trial.phases[-1].status.bad, sum(it["value"] % 13 == 0 for it in events))

    def check_results(self, trial):
        counts, to_be_counted, has_long_session = Counter(), 0, False
        unchecked = {stage: trial.sent_by(stage) for phase in trial.phases for stage in phase.stages}
        for phase in trial.phases:
            # The stream has warned that a window lacks a withheld session.
            has_long_session |= any("lasted long" in it for it in phase.status.warnings)
            is_comparable = True
            for stage, results, gap in trial.expected(phase):
                sent = [it for it in unchecked[stage] if phase.start <= time_of(it) < phase.end]
                unchecked[stage] = [
                    it for it in unchecked[stage] if not phase.start <= time_of(it) < phase.end
                ]
                has_nulls = any(it["value"] is None for it in sent)
                if is_comparable:
                    due = [it for it in results if phase.start <= time_of(it[0]) < phase.end]
                    withheld = self.compare(phase, stage, sent, due, gap)
                    to_be_counted += sum(newest is not None and newest > gap for newest in withheld)
                    counts.update(equal=len(due) - len(withheld), withheld=len(withheld))
                # The functions fail for a null, so later stages lack results that were counted as bad.
                is_comparable &= not has_nulls and not (has_long_session and stage.form == "sessions")
        self.assertEqual([it for rows in unchecked.values() for it in rows], [])
        # The last row of a source is left out when a deploy removes its join.
        lost = (set(old.stages) - set(new.stages) for old, new in zip(trial.phases, trial.phases[1:]))
        left_out = trial.phases[-1].status.left_out - sum(
            it.form == "join" for stages in lost for it in stages
        )
        self.assertGreaterEqual(left_out, to_be_counted, "withheld windows are not counted")
        self.assertTrue(trial.phases[-1].gaps or not left_out, "late events were left out")
        return counts

    def compare(self, phase, stage, sent, due, gap):
        """Returns the time of the newest input of each result that is withheld."""
        withheld = []
        for row, newest in due:
            start = row.get("window_start", inf)
            nullable = [name for name in row if start <= phase.nulls.get((stage, name), -inf)]
            similar = [it for it in sent if (it["key"], time_of(it)) == (row["key"], time_of(row))]
            if found := next((it for it in similar if fits(it, row, nullable)), None):
                sent.remove(found)
            else:
                may_lack = stage.needs(row, gap) or "value" in nullable
                self.assertTrue(may_lack, f"{stage.name} has sent {similar} in place of {row}")
                withheld.append(newest)
        # A join that keeps its state pairs the events that it had before the deploy.
        wrong = [it for it in sent if stage.form != "join" or not stage.needs(it, gap)]
        self.assertEqual(wrong, [], f"{stage.name} has sent wrong results")
        return withheld


def fits(sent, row, nullable):
    return sent == {**row, **{name: None for name in nullable if sent.get(name) is None}}
