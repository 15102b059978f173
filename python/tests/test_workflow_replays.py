"""The event loop of a workflow, with a scripted engine in place of the node."""

import asyncio
import contextlib
import hashlib
import json
import random
import sys
import unittest
from dataclasses import dataclass, make_dataclass
from unittest.mock import patch

from mobula._durable import values
from mobula._durable.execution import Execution
from mobula._durable.flow import Flow
from mobula._durable.guards import install_guards
from mobula._durable.loop import log
from mobula._durable.steps import Options
from mobula._durable.workflows import Workflow

install_guards()


@dataclass
class Receipt:
    paid: int = 0


class Run:
    """Runs code, and keeps what a node would know of it."""

    def __init__(self, code, events=(), recorded=(), patches=()):
        self.execution = Execution("id", recorded, patches)
        self.patches, self.hashes, self.notes = [], [], []
        self.steps, self.open, self.events, self.end = [], set(), [], None
        self.withdrawn = []

        async def main():
            return values.encode(await code(Flow(self.execution, Options())), object, "its result")

        self.execution.begin(main, ())
        self.note()
        for event in events:
            self.tell(event)

    def note(self):
        report = self.execution.report()
        for step in report["steps"]:
            self.steps.append(step["name"] or "timer")
            self.open.add(len(self.steps))
            self.patches += step["patches"]
            self.hashes.append(step["options"].get("arguments"))
        self.notes += report.get("notes", [])
        self.open -= set(report["abandoned"])
        self.withdrawn += report.get("withdrawn", [])
        self.end = report["end"]

    def tell(self, event):
        self.events.append(event)
        self.execution.tell(event)
        self.note()

    def finish(self, number):
        self.open.remove(number)
        self.tell({"Output": {"step": number, "value": values.encode(number, int, "")}})

    def finish_named(self, name):
        self.finish(self.steps.index(name) + 1)

    def waits_for(self):
        return [self.steps[number - 1] for number in sorted(self.open)]


def step(flow, name, **options):
    return flow.options(name=name, **options).step(lambda: None)


def program(choose, depth):
    """Returns a random tree of the ways to run things at a time."""
    ways = ["sequence", "gather", "wait", "completed", "timeout", "gatherings"]
    if depth == 0:
        return choose.choice(["step", "step", "sleep"]), []
    return choose.choice(ways), [
        program(choose, choose.randrange(depth)) for _ in range(choose.randint(2, 3))
    ]


async def interpret(flow, tree, path="p"):
    way, parts = tree

    def runs():
        return [interpret(flow, part, f"{path}.{index}") for index, part in enumerate(parts)]

    if way == "step":
        return await step(flow, path)
    if way == "sleep":
        return await asyncio.sleep(1)
    if way == "sequence":
        return [await interpret(flow, part, f"{path}.{index}") for index, part in enumerate(parts)]
    if way == "gather":
        return await asyncio.gather(*runs())
    if way == "completed":
        return [await it for it in asyncio.as_completed(runs())]
    if way == "timeout":
        try:
            return await asyncio.wait_for(interpret(flow, ("gather", parts), path), 5)
        except asyncio.TimeoutError:
            return await step(flow, f"{path} late")
    futures = [asyncio.gather(it) if way == "gatherings" else asyncio.ensure_future(it) for it in runs()]
    done, rest = await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
    # The order of these sets decides the order of the steps.
    later = [await step(flow, f"{path} after {futures.index(it)}") for it in rest]
    return [[it.result() for it in done], later]


def random_run(seed):
    choose = random.Random(seed)
    tree = program(choose, 3)

    def code(flow):
        return interpret(flow, tree)

    run = Run(code)
    while run.end is None:
        run.finish(choose.choice(sorted(run.open)))
    return code, run


class Replays(unittest.TestCase):
    def test_random_programs_continue_alike_from_every_prefix_of_their_history(self):
        """PW-1"""
        garbage = []
        for seed in range(60):
            code, first = random_run(seed)
            self.assertIn("Completed", first.end, seed)
            for length in range(len(first.events) + 1):
                # This changes the addresses of the next tasks.
                garbage.append([object() for _ in range(length)])
                crashed = Run(code, first.events[:length])
                self.assertEqual(crashed.steps, first.steps[: len(crashed.steps)], seed)
                crashed.execution.unload()
                self.assertEqual(crashed.execution.loop.tasks, {})
            self.assertEqual((crashed.steps, crashed.end), (first.steps, first.end), seed)

    def test_every_version_of_python_numbers_the_steps_of_these_programs_alike(self):
        """The digest is the same in each Python. If it changes, stored workflows would get stuck."""
        steps = json.dumps([random_run(seed)[1].steps for seed in range(200)])
        self.assertEqual(hashlib.sha256(steps.encode()).hexdigest()[:16], "8023287d43ee75ff")

    def test_a_cancellation_waits_for_a_step_that_runs_once_and_lets_each_branch_clean_up(self):
        """PW-2, PW-3"""

        async def branch(flow, name):
            try:
                await step(flow, name)
            finally:
                await step(flow, f"undo {name}", despite_cancel=True)
                await step(flow, f"report {name}", despite_cancel=True)

        async def code(flow):
            await step(flow, "pay", once=True)
            await asyncio.gather(branch(flow, "a"), branch(flow, "b"))

        run = Run(code, ["Cancelled"])
        self.assertEqual(run.waits_for(), ["pay"])
        run.finish_named("pay")
        self.assertEqual(run.waits_for(), ["undo a", "undo b"])
        for name in ["undo a", "report a", "undo b"]:
            run.finish_named(name)
        self.assertEqual((run.waits_for(), run.end), (["report b"], None))
        run.finish_named("report b")
        self.assertEqual(run.end, "Cancelled")

    def test_a_step_that_the_node_has_cancelled_starts_no_clean_up_beside_a_payment(self):
        async def code(flow):
            try:
                await asyncio.gather(step(flow, "pay", once=True), step(flow, "mail"), return_exceptions=True)
            finally:
                await step(flow, "refund", despite_cancel=True)
                await asyncio.sleep(5)

        run = Run(code, ["Cancelled", {"StepCancelled": {"step": 2}}])
        self.assertEqual(run.steps, ["pay", "mail"])
        for name in ["pay", "refund", "timer"]:
            self.assertIsNone(run.end)
            run.finish_named(name)
        self.assertEqual(run.end, "Cancelled")

    def test_a_result_of_the_first_format_that_looks_renamed_is_read_with_a_warning(self):
        def pay() -> Receipt:
            raise AssertionError

        async def code(flow):
            return (await flow.step(pay)).paid

        run = Run(code, [{"Output": {"step": 1, "value": values.packed({"cents": 500})}}], ["pay"])
        self.assertEqual(values.decode(run.end["Completed"], int), 0)
        self.assertRegex(*run.execution.warnings, "step 1 has `cents`.* lacks `paid`")

    def test_a_timeout_does_not_say_that_a_payment_which_has_begun_has_not_run(self):
        """PWC-1"""

        async def code(flow):
            try:
                return await asyncio.wait_for(step(flow, "pay", once=True), 5)
            except asyncio.TimeoutError:
                return await step(flow, "apologise")

        timeout = {"Output": {"step": 1, "value": b""}}
        run = Run(code, [timeout])
        run.finish_named("pay")
        self.assertEqual((run.steps, values.decode(run.end["Completed"], int)), (["timer", "pay"], 2))
        # The node says so if the payment was still waiting for its turn.
        self.assertEqual(Run(code, [timeout, {"StepCancelled": {"step": 2}}]).steps[2:], ["apologise"])
        # A history of release 0.3.0 has gone on at the timeout.
        self.assertEqual(Run(code, [timeout], ["sleep", "pay", "apologise"]).steps[2:], ["apologise"])

    @unittest.skipIf(sys.version_info < (3, 11), "`timeout` is new in Python 3.11")
    def test_a_timeout_that_a_payment_has_put_off_ends_only_its_own_block(self):
        async def code(flow, names):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(5):
                    for name in names:
                        await step(flow, name, once=name == "pay")
            await step(flow, "report")

        for names in ["pay"], ["pay", "mail"]:
            run = Run(lambda flow, names=names: code(flow, names), [{"Output": {"step": 1, "value": b""}}])
            self.assertEqual(run.steps, ["timer", "pay"])
            run.finish_named("pay")
            self.assertEqual(run.waits_for()[1:], ["report"])
            run.finish_named("report")
            self.assertIn("Completed", run.end)

    def test_a_child_that_is_left_open_stays_so_in_a_replay_that_has_its_output(self):
        """PWC-1"""

        async def code(flow):
            try:
                return await asyncio.wait_for(flow.child(Workflow("pay/1"), 500), 5)
            except asyncio.TimeoutError:
                await step(flow, "page")
                return flow.unknown_outcomes

        run = Run(code, [{"Output": {"step": 1, "value": b""}}])
        self.assertEqual((run.steps, run.withdrawn), (["timer", "pay/1"], [2]))
        run.tell({"LeftOpen": {"step": 2}})
        run.finish_named("pay/1")
        run.finish_named("page")
        replay = Run(code, run.events, ["sleep", "pay/1", "page"], run.patches)
        self.assertEqual([values.decode(it.end["Completed"], list) for it in (run, replay)], [["pay/1"]] * 2)

    def test_the_payments_of_a_cancelled_gather_are_unknown_outcomes_however_they_end(self):
        """PW-1"""

        async def code(flow):
            child = asyncio.wait_for(flow.child(Workflow("pay/1"), 500), 60)
            branches = asyncio.gather(step(flow, "look"), step(flow, "pay", once=True), child)
            try:
                await asyncio.wait_for(branches, 5)
            except asyncio.TimeoutError:
                in_handler = flow.unknown_outcomes
            await step(flow, "page")
            return [in_handler, flow.unknown_outcomes]

        for has_begun in True, False:
            run = Run(code, [{"Output": {"step": 1, "value": b""}}])
            for name in "pay", "pay/1":
                if has_begun:
                    run.finish_named(name)
                else:
                    run.tell({"StepCancelled": {"step": run.steps.index(name) + 1}})
            run.finish_named("page")
            for it in run, Run(code, run.events, run.steps, run.patches):
                self.assertEqual(values.decode(it.end["Completed"], list), [["pay", "pay/1"], []])

    def test_a_payment_that_the_cancellation_has_not_reached_yet_is_an_unknown_outcome(self):
        async def code(flow):
            payment = step(flow, "pay", once=True)
            for _ in range(5):
                payment = asyncio.wait_for(payment, 60)
            try:
                await asyncio.wait_for(asyncio.gather(step(flow, "look"), payment), 5)
            except asyncio.TimeoutError:
                return flow.unknown_outcomes

        run = Run(code, [{"Output": {"step": 1, "value": b""}}])
        run.finish_named("pay")
        self.assertEqual(values.decode(run.end["Completed"], list), ["pay"])

    def test_no_further_payment_begins_after_the_function_has_failed(self):
        async def pay_all(flow):
            while True:
                await step(flow, "pay", once=True)

        async def code(flow):
            await asyncio.gather(pay_all(flow), step(flow, "check"))

        run = Run(code, [{"Failed": {"step": 2, "text": "no", "is_unknown": False}}])
        self.assertIsNone(run.end)
        run.finish_named("pay")
        self.assertRegex(*run.execution.warnings, 'step 1, "pay" .* has had its effect')
        # The node cancels the next payment in the turn that has reached it.
        run.tell({"StepCancelled": {"step": 3}})
        self.assertEqual((run.withdrawn, run.end["Failed"]["text"]), ([1, 3], "step 'check': no"))

    def test_a_payment_gives_its_outcome_through_any_number_of_timeouts_and_cancellations(self):
        """PWC-1"""

        async def code(flow):
            paying = asyncio.wait_for(asyncio.wait_for(step(flow, "pay", once=True), 9), 8)
            task = asyncio.create_task(paying)
            for name in "first", "second":
                await step(flow, name)
                task.cancel()
            return await task

        run = Run(code)
        for name in "first", "second", "pay":
            run.finish_named(name)
        self.assertEqual(values.decode(run.end["Completed"], int), run.steps.index("pay") + 1)

    def test_a_cancellation_that_was_put_off_spares_a_clean_up(self):
        """PWC-1"""

        async def pay(flow):
            try:
                await step(flow, "pay", once=True)
            finally:
                await step(flow, "refund", despite_cancel=True)
            await step(flow, "mail")

        run = Run(lambda flow: asyncio.wait_for(pay(flow), 5))
        for name in "timer", "pay":
            run.finish_named(name)
        self.assertEqual(run.waits_for(), ["refund"])

    def test_a_cancellation_that_was_put_off_spares_a_clean_up_in_further_tasks(self):
        """PWC-1"""

        async def pay(flow):
            try:
                await step(flow, "pay", once=True)
            finally:
                await asyncio.gather(step(flow, "refund", despite_cancel=True))

        run = Run(lambda flow: asyncio.wait_for(pay(flow), 5))
        for name in "timer", "pay":
            run.finish_named(name)
        self.assertEqual(run.waits_for(), ["refund"])

    @unittest.skipIf(sys.version_info < (3, 11), "`asyncio.timeout` is new in Python 3.11")
    def test_a_timeout_during_a_payment_still_ends_its_block(self):
        """PWC-1"""

        async def in_timeout(paying):
            async with asyncio.timeout(1):
                await paying

        async def code(flow, wrap):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(2):
                    await wrap(step(flow, "pay", once=True))
                    await step(flow, "too late")
            await step(flow, "report")

        for wrap in asyncio.create_task, in_timeout:
            run = Run(lambda flow, wrap=wrap: code(flow, wrap))
            for number in range(len(run.steps) - 1, 0, -1):
                run.finish(number)
            run.finish_named("pay")
            self.assertEqual(run.waits_for(), ["report"])

    def test_a_timeout_can_be_put_off_several_times(self):
        """PWC-1"""

        async def pay_all(flow):
            for task in [asyncio.create_task(step(flow, name, once=True)) for name in "ab"]:
                await task
            await step(flow, "too late")

        async def code(flow):
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(pay_all(flow), 5)
            await step(flow, "report")

        run = Run(code)
        for name in "timer", "a", "b":
            run.finish_named(name)
        self.assertEqual(run.waits_for(), ["report"])

    def test_the_time_of_the_loop_does_not_follow_an_edited_duration(self):
        async def code(flow):
            await asyncio.sleep(30)
            return asyncio.get_running_loop().time()

        run = Run(code, [{"Output": {"step": 1, "value": b"", "elapsed_ms": 5_000}}], ["sleep"])
        self.assertEqual(values.decode(run.end["Completed"], float), 5)

    def test_a_retired_step_in_a_loop_does_not_stand_for_a_live_one_of_its_name(self):
        async def code(flow):
            for _ in range(2):
                await flow.retired("pay")
                await step(flow, "pay")
            await step(flow, "mail")

        first = Run(code, recorded=["pay", "pay"])
        for number in 1, 2, 3:
            first.finish(number)
        replay = Run(code, first.events, first.steps, first.patches)
        self.assertEqual([first.steps, replay.steps], [["pay", "pay", "pay", "mail"]] * 2)

    def test_a_payment_whose_task_nobody_asks_for_its_result_is_reported(self):
        """PWC-2"""

        async def code(flow, asks):
            paying = asyncio.create_task(step(flow, "pay", once=True))
            await asyncio.wait([paying], timeout=5)
            paying.cancel()
            await (paying if asks else asyncio.wait([paying]))

        for asks in True, False:
            run = Run(lambda flow, asks=asks: code(flow, asks))
            for name in "timer", "pay":
                run.finish_named(name)
            self.assertEqual(len(run.execution.warnings), 0 if asks else 1)

    def test_a_payment_whose_result_a_cancelled_gather_drops_is_reported(self):
        """PWC-2"""

        async def code(flow):
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(asyncio.gather(step(flow, "pay", once=True)), 5)

        run = Run(code)
        for name in "timer", "pay":
            run.finish_named(name)
        self.assertRegex(*run.execution.warnings, '"pay" .* has had its effect')
        self.assertIn("Completed", run.end)

    def test_the_end_of_the_function_cancels_its_other_tasks(self):
        async def code(flow):
            background = asyncio.create_task(step(flow, "background"))
            return await step(flow, "main"), background.done()

        run = Run(code)
        run.finish_named("main")
        self.assertEqual((run.waits_for(), values.decode(run.end["Completed"], list)), ([], [1, False]))

    @unittest.skipIf(sys.version_info < (3, 11), "`TaskGroup` is new in Python 3.11")
    def test_a_failed_step_in_a_task_group_fails_the_workflow(self):
        async def code(flow):
            async with asyncio.timeout(5), asyncio.TaskGroup() as group:
                group.create_task(step(flow, "a"))
                group.create_task(step(flow, "b"))

        run = Run(code, [{"Failed": {"step": 2, "text": "KeyError: 7", "is_unknown": False}}])
        self.assertEqual((run.open, run.end["Failed"]["text"]), ({2}, "step 'a': KeyError: 7"))

    def test_what_a_replay_could_not_repeat_stops_the_workflow_and_names_the_line(self):
        async def thread(flow):
            try:
                await asyncio.to_thread(print)
            except BaseException:
                return "swallowed"

        async def socket(flow):
            await asyncio.open_connection("127.0.0.1", 9)

        async def event(flow):
            await asyncio.Event().wait()

        async def exits(flow):
            sys.exit(3)

        cases = {thread: "`run_in_executor`", socket: "`create_connection`", event: "no step"}
        for code, words in {**cases, exits: "raised SystemExit: 3"}.items():
            with self.subTest(words), patch.object(log, "error"):
                run = Run(code)
                run.execution.unload()
                self.assertRegex(run.end["Stuck"], rf"{words} \(test_workflow_replays.py:\d+\)\n")


def move(name="Move", first="debit", **attributes):
    return make_dataclass(name, [(first, int, 0), ("credit", int, 0)], namespace=attributes)


class Arguments(unittest.TestCase):
    def passing(self, argument, **history):
        async def code(flow):
            await flow.step(len, [argument])

        run = Run(code, **history)
        self.addCleanup(run.execution.unload)
        return run

    def differences(self, argument, patches):
        return [
            it["Difference"]["reason"]
            for it in self.passing(argument, recorded=["len"], patches=patches).notes
        ]

    def test_another_field_or_class_with_the_same_values_is_a_difference(self):
        patches = self.passing(move()(debit=5)).patches
        for other in move()(credit=5), move("Refund")(debit=5):
            self.assertRegex(*self.differences(other, patches), r'step 1, "len" \(.*\), has other arguments')

    def test_a_declared_renaming_is_none(self):
        patches = self.passing(move()(debit=5)).patches
        renamed = move("Booking", "owed", __former_names__=("Move",), __renamed_fields__={"debit": "owed"})
        for same in move()(debit=5), renamed(owed=5):
            self.assertEqual(self.differences(same, patches), [])

    def test_a_history_can_come_from_and_go_to_a_release_that_hashes_no_names(self):
        # Release 0.4.0 has computed this number.
        self.assertEqual(self.passing(move()(debit=5)).hashes, [5817581004954342993])
        self.assertEqual(self.differences(move()(debit=5), []), [])

    def test_the_hash_of_names_stays_as_it_is(self):
        self.assertEqual(
            self.passing(move()(debit=5)).patches, ["mobula.names 1 50bc3319e45d1651 10fd31cda09e52ec"]
        )

    def test_plain_arguments_add_nothing_to_the_history(self):
        self.assertEqual(self.passing({"debit": 5}).patches, [])
