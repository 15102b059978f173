"""Generated workflows, disturbed at every point: what a run reports is what its ledger has.

Each program runs once undisturbed, and then with a cancellation, a crash and a replay at each point that it
has passed. After a crash or a replay, the code computes other durations for the timers that it had reached.
`workflow_programs.py` has the grammar, and `workflow_runs.py` leads the runs. This module judges them.

`MOBULA_SEEDS=0..1000` runs more programs, and `MOBULA_SEEDS=7` runs one.
"""

import asyncio
import collections
import os
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

from workflow_programs import CALLS, DOUBTFUL, FAILING, HOUR_S, ONCE_STEPS, STEPS, Grammar
from workflow_runs import Conductor, Disturbance, Run, trace_of

#: These have a timeout around a child and a clean-up that fails (0), a cancelled call of an entity (4),
#: timers that an edit shortens (4) and lengthens (20), a `once` step that cannot write its item (26), one
#: that is cancelled twice (92), and a cancelled `wait_for` around an error (170) and around a result (219).
#: Choose them again after a change of the grammar.
DEFAULT_SEEDS = [*range(7), 20, 26, 92, 170, 212, 219]
PROGRAMS_PER_JOURNAL = 100
#: Only processes crash here, so a journal need not wait for a disk.
MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None

ENDED = ("completed", "failed", "cancelled")
INTERRUPTIONS = ("cancellation", "timeout")
#: The status of a workflow whose code has ended with each outcome. The interpreter catches its timeouts.
STATUS_AFTER = {
    "value": "completed",
    "failure": "failed",
    "unknown": "failed",
    "cancellation": "cancelled",
    "timeout": "completed",
}


class Programs(unittest.TestCase):
    # The node would log each of the many runs that are in doubt on purpose.
    @patch.dict(os.environ, MOBULA_LOG=os.environ.get("MOBULA_LOG", "off"))
    def test_each_run_reports_what_its_ledger_has(self):
        seeds, findings = chosen_seeds(), collections.defaultdict(list)
        for first in range(0, len(seeds), PROGRAMS_PER_JOURNAL):
            for run in asyncio.run(perform(seeds[first : first + PROGRAMS_PER_JOURNAL])):
                for rule, detail in Verdict(run).violations():
                    findings[rule].append((run, detail))
        if findings:
            self.fail("\n\n".join(describe(rule, cases) for rule, cases in findings.items()))


def chosen_seeds():
    if "MOBULA_SEEDS" not in os.environ:
        return DEFAULT_SEEDS
    first, _, end = os.environ["MOBULA_SEEDS"].partition("..")
    return range(int(first), int(end or int(first) + 1))


async def perform(seeds):
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        async with Conductor(Path(folder)).running() as conductor:
            calm = [Run(seed, 0, Grammar(seed).program(), Disturbance("none")) for seed in seeds]
            await conductor.perform(calm)
            disturbed = [variant for run in calm for variant in run.variants()]
            await conductor.perform(disturbed)
    return sorted(calm + disturbed, key=lambda run: run.seed)


class Verdict:
    """Compares the traces and statuses of one run with its ledger. Each check yields rules with details."""

    def __init__(self, run):
        self.run = run
        entries = [entry for info in run.after.values() for entry in trace_of(info)]
        self.fired = {label for label, what in entries if what == "fired"}
        self.outcomes = {label: what for label, what in entries if what not in ("reached", "fired")}

    def violations(self):
        run = self.run
        if run.hangs and run.edited:
            yield "a run ends, whatever durations a replay computes", "it hangs"
        elif run.hangs:
            yield "a run ends", "it hangs"
        for label, ids in run.workflows.items():
            if len(ids) > 1:
                yield "no effect happens twice", f"#{label} has started {len(ids)} children"
        for info in run.after.values():
            yield from self.check_replay(info)
            yield from self.check_status(info)
        for node in run.nodes.values():
            if self.outcomes.get(node.label) == "garbage":
                yield "a result is the one that was returned", f"{node.title()} has given another"
            if node.seconds == HOUR_S:
                yield from self.check_long_timer(node)
            if node.form in STEPS:
                yield from self.check_step(node)
            elif node.form in ONCE_STEPS or node.form in CALLS:
                yield from self.check_effect(node)
            elif node.form == "child":
                yield from self.check_child(node)
            elif node.form == "timeout":
                yield from self.check_timeout(node)

    def check_replay(self, info):
        if before := self.run.before.get(info.id):
            trace = trace_of(before)
            has_other_end = before.status in ENDED and before.status != info.status
            if has_other_end or trace_of(info)[: len(trace)] != trace:
                yield "a replay changes nothing", f"{info.id} was {before.status} with {before.published}"

    def check_status(self, info):
        trace = trace_of(info)
        # The first entry is that of the outermost node, whose outcome is that of the code.
        outcome = self.outcomes.get(trace[0][0]) if trace else None
        expected = STATUS_AFTER.get(outcome)
        detail = f"{info.id} is {info.status}, and the outcome of its code is {outcome}"
        if info.status == "stuck":
            unanswered = [label for label, _ in trace if self.outcomes.get(label) not in ("value", "failure")]
            has_cause = any(self.may_be_in_doubt(self.run.nodes[label]) for label in unanswered)
            if expected != "failed" and not (has_cause and "in doubt" in info.reason):
                yield "only an error or a step in doubt leaves a run stuck", detail
        elif info.status == "cancelled" and expected == "failed":
            yield "an error is never shown as a cancellation", detail
        elif info.status == "cancelled" and info.id == self.run.id and not self.run.is_cancelled:
            yield "only a cancellation cancels a run", detail
        elif info.status in ENDED and info.status != (expected or "cancelled"):
            yield "a run ends as its code does", detail

    def check_long_timer(self, node):
        if node.label in self.fired or self.outcomes.get(node.label) == "timeout":
            yield "the first deadline of a timer holds", f"{node.title()} has fired"

    def check_step(self, node):
        """A plain step may be repeated or abandoned, but a result must come from its body."""
        outcome, real = self.outcomes.get(node.label), real_outcome(node)
        if outcome in (None, "cancellation") or (outcome == "unknown" and self.run.has_crashed):
            return
        if outcome != real or not self.run.begun[node.label]:
            yield "a plain step gives the outcome of its body", f"{node.title()} has given: {outcome}"

    def check_effect(self, node):
        run, label = self.run, node.label
        if node.form in CALLS:
            # A crash undoes a method that has begun, unless its state was stored.
            what, count = "a call of an entity", run.counts.get(label, 0)
            has_begun = count > 0 or (run.begun[label] > 0 and not run.has_crashed)
            if count > 0 and node.form in FAILING:
                yield "an entity that refuses stores nothing", f"{node.title()} has had its effect"
        else:
            what, count = "a `once` step", run.begun[label]
            has_begun = count > 0
        if count > 1:
            yield "no effect happens twice", f"{node.title()} has happened {count} times"
        allowed = {"unknown"} if self.may_be_in_doubt(node) else set()
        if not has_begun:
            allowed.update(INTERRUPTIONS)
        if has_begun or (node.form in FAILING and run.begun[label]):
            allowed.add(real_outcome(node))
        state = "has begun" if has_begun else "has not happened"
        yield from self.check_sightings(node, what, state, allowed, has_begun)

    def check_child(self, node):
        infos = [self.run.after[id] for id in self.run.workflows.get(node.label, ()) if id in self.run.after]
        status = infos[0].status if infos else "cancelled"
        allowed = {outcome for outcome, after in STATUS_AFTER.items() if after == status}
        owes_outcome = status != "cancelled"
        if status not in ENDED and self.is_left_open(infos[0].id):
            allowed, owes_outcome = {"cancellation"}, False
        yield from self.check_sightings(node, "a child", f"is {status}", allowed, owes_outcome)

    def check_sightings(self, node, what, state, allowed, has_begun):
        """The code sees an outcome where it awaits the node, and at each `wait_for` directly around that."""
        outcome = self.outcomes.get(node.label)
        if outcome is None and has_begun and self.has_ended(node):
            yield f"{what} has an outcome before its workflow ends", f"{node.title()} {state}"
        if outcome is not None and outcome not in allowed:
            yield f"{what} gives its real outcome, not: {outcome}", f"{node.title()} {state}"
            return
        for outer in reversed(self.run.above[node.label]):
            if outer.form != "timeout":
                return
            if has_begun and self.outcomes.get(outer.label) in INTERRUPTIONS:
                yield "`wait_for` gives the real outcome of what has begun", f"{node.title()} {state}"
                return

    def check_timeout(self, node):
        inner, outer = self.outcomes.get(node.parts[0].label), self.outcomes.get(node.label)
        order = [label for info in self.run.after.values() for label, _ in trace_of(info)][::-1]
        if inner == "failure" and outer in INTERRUPTIONS:
            # After a second cancellation, `wait_for` may end before its body does.
            if order.index(node.label) < order.index(node.parts[0].label):
                yield "`wait_for` does not swallow an error", f"{node.title()} has given: {outer}"

    def may_be_in_doubt(self, node):
        if node.form in DOUBTFUL and self.run.begun[node.label]:
            return True
        return self.run.has_crashed and (node.form in ONCE_STEPS or node.form in CALLS)

    def is_left_open(self, child):
        """Whether a warning says that the code has gone on without this child, which needs an operator."""
        infos = self.run.after.values()
        has_warning = any(f'open: "{child}"' in text for info in infos for text in info.warnings)
        return has_warning and any(info.status == "stuck" and info.id.startswith(child) for info in infos)

    def has_ended(self, node):
        """Whether the workflow that has reached this node has ended."""
        infos = [info for info in self.run.after.values() if (node.label, "reached") in trace_of(info)]
        return any(info.status in ENDED for info in infos)


def real_outcome(node):
    return "unknown" if node.form in DOUBTFUL else "failure" if node.form in FAILING else "value"


def describe(rule, cases):
    """Shows the first run that has broken a rule, and the seeds of the others."""
    (run, detail), seeds = cases[0], sorted({run.seed for run, _ in cases})
    lines = [
        f"Broken: {rule}. Seeds: {seeds[:20]}, {len(seeds)} in all.",
        f"MOBULA_SEEDS={run.seed}: {detail}.",
    ]
    lines += [str(run.program), f"Disturbance: {run.disturbance.text}. Edited timers: {run.edited}."]
    lines.append(f"Bodies that have begun: {dict(run.begun)}. Counts of entities: {run.counts}.")
    for info in run.after.values():
        lines.append(f"{info.id} is {info.status} {info.reason!r}: {info.published.get('trace', '')}")
    return "\n".join(lines)
