"""Transfers on three nodes through rollbacks, deploys, joins, drains and kills.

`MOBULA_SEEDS=0..100` runs more seeds, one after another on the same cluster.
"""

import asyncio
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress

import mobula
import postgres
import transfers_app
from mobula._runtime.driver import find_binary
from nodes import Nodes
from transfers_app import Account, Booking, Question, Receipt, payments, transfer
from transfers_plan import NODES, OPENING_CENTS, Plan

from support import PATIENCE_S, eventually

DEFAULT_SEEDS = "0"
POLL_S = 0.25
ENDED = ("completed", "failed", "cancelled")
#: The only warning that a right run can get.
RETIRED_MIDWAY = "was retired while its outcome was unknown"


class Changes(Nodes):
    maxDiff = None

    def setUp(self):
        super().setUp()
        self.journal = postgres.start(self.addCleanup)
        self.versions, self.numbers = {}, itertools.count()
        for name in ("old", "new", "ledgers"):
            (self.folder / name).mkdir()
        for _ in range(NODES):
            self.start_version("new")
        self.join()

    def test_money_is_conserved_and_each_run_ends_with_the_right_result(self):
        seen = Counter()
        for seed in seeds():
            with self.subTest(seed=seed):
                plan = Plan(seed, self.folder / "ledgers")
                questions = asyncio.run(self.carry_out(plan, seen))
                self.audit(plan, questions)
                seen.update(seeds=1, transfers=len(plan.cases))
                seen.update(f"{change.way}s" for change in plan.changes)
                print(f"seed {seed} is right; so far {dict(seen)}", file=sys.stderr)

    async def carry_out(self, plan, seen):
        """Returns the questions that the clerks have read, once all runs have ended."""
        await asyncio.gather(*(Account.at(it).deposit.call_async(OPENING_CENTS) for it in plan.payers))
        questions, operator = {}, Operator(self.journal, plan, seen)
        watching = asyncio.ensure_future(operator.watch())
        for number, change in enumerate(plan.changes):
            requests = (attend(case, number, questions) for case in plan.cases)
            await asyncio.gather(asyncio.to_thread(self.apply, change), *requests)
        try:
            # A request for the result would wake a run that the deploy has left behind.
            deadline, waiting = time.monotonic() + PATIENCE_S, plan.cases
            while waiting and not watching.done():
                await asyncio.sleep(POLL_S)
                infos = await asyncio.gather(*(transfer.at(it.id).info_async() for it in waiting))
                unfinished = {it.id: (it.status, it.reason) for it in infos if it.status not in ENDED}
                waiting = [it for it in waiting if it.id in unfinished]
                self.assertLess(time.monotonic(), deadline, f"{unfinished} of {waiting} after {plan.changes}")
        finally:
            operator.is_done = True
            await watching
        return questions

    def audit(self, plan, questions):
        balances = {**dict.fromkeys(plan.payers, OPENING_CENTS), plan.fee_account: 0}
        bookings = {name: {} for name in balances}
        for case in plan.cases:
            (text, paid, fee), order, run = case.expected(), case.order, transfer.at(case.id)
            outcome, info = run.result(PATIENCE_S), run.info()
            reference, question = outcome.reference, Question(outcome.reference, order.cents)
            self.assertEqual(outcome.text, text, case)
            self.assertEqual(payments(order.ledger), [Receipt(reference, paid)] if paid else [], case)
            self.assertEqual(run.published("question", Question), question, case)
            self.assertIn(questions[case.id], (question, None), case)
            self.assertEqual([it for it in info.warnings if RETIRED_MIDWAY not in it], [], case)
            if text != "not covered":
                self.assertEqual(info.published["paid"], paid, case)
                stamp = reference.hex if outcome.is_stamped else ""
                bookings[order.payer][reference] = Booking(reference, paid + fee, False, stamp)
            balances[order.payer] -= paid + fee
            balances[plan.fee_account] += fee
        # Fees arrive as messages between entities.
        eventually(lambda: Account.at(plan.fee_account).statement()[0] >= balances[plan.fee_account])
        statements = {name: Account.at(name).statement() for name in balances}
        for name, (cents, booked) in statements.items():
            self.assertEqual(cents, balances[name], name)
            self.assertCountEqual(booked, bookings[name].values(), name)
        outside = sum(it.cents for case in plan.cases for it in payments(case.order.ledger))
        inside = sum(cents for cents, _ in statements.values())
        self.assertEqual(inside + outside, OPENING_CENTS * len(plan.payers))

    def apply(self, change):
        time.sleep(change.delay_s)
        leaver = next(pid for pid in self.nodes if self.versions[pid] != change.version)
        if change.way == "join":
            self.start_version(change.version)
        self.end(leaver, signal.SIGKILL if change.way == "kill" else signal.SIGTERM)
        if change.way != "join":
            self.start_version(change.version)

    def start_version(self, version):
        app = shutil.copy(transfers_app.__file__, self.folder / version)
        flags = "node", f"--journal={self.journal}", f"--app={app}"
        self.start(f"{version}-{next(self.numbers)}", arguments=flags)
        *_, node = self.nodes.values()
        self.assertTrue(node.address, "the node has not started")
        self.versions[node.pid] = version


class Operator:
    """Settles each payment that is in doubt, by what the bank's ledger says."""

    def __init__(self, journal, plan, seen):
        self.journal, self.seen, self.is_done = journal, seen, False
        self.orders = {case.id: case.order for case in plan.cases}
        self.attempts, self.incompatible = set(), set()

    async def watch(self):
        commands = []
        while not self.is_done:
            await asyncio.sleep(POLL_S)
            async for run in mobula.list_workflows_async(transfer, status="stuck"):
                doubt = re.match(r"in doubt: attempt (\d+)", run.reason)
                if not doubt:
                    self.incompatible.add(run.id)
                elif run.id in self.orders and (run.id, doubt[1]) not in self.attempts:
                    self.attempts.add((run.id, doubt[1]))
                    commands.append(asyncio.ensure_future(asyncio.to_thread(self.settle, run.id, doubt[1])))
        await asyncio.gather(*commands)
        self.seen.update(settled=len(self.attempts), stuck=len(self.incompatible))

    def settle(self, id, attempt):
        verdict = "--again"
        for paid in payments(self.orders[id].ledger):
            verdict = "--done=" + json.dumps({"reference": str(paid.reference), "cents": paid.cents})
        command = [find_binary(), "flows", f"--journal={self.journal}", "settle", id, verdict]
        # The command is refused if old code has got the run stuck for another reason meanwhile.
        if subprocess.run(command, stdout=sys.stderr).returncode:
            self.attempts.remove((id, attempt))


async def attend(case, number, questions):
    """Makes the requests of a case that belong to this round."""
    await asyncio.sleep(case.delay_s)
    if number == case.start_round:
        await transfer.start_async(case.id, case.order, exactly=True)
    if number == case.signal_round:
        run = transfer.at(case.id)
        questions[case.id] = await run.published_async("question", Question)
        with suppress(mobula.WorkflowEnded):
            for name, value in case.signals:
                await run.signal_async(name, value, key=name)


def seeds():
    first, _, end = os.environ.get("MOBULA_SEEDS", DEFAULT_SEEDS).partition("..")
    return range(int(first), int(end or int(first) + 1))
