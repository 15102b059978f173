"""An effect whose outcome no code reads gives a warning, however the code has waited for it."""

import asyncio
import sys
from contextlib import suppress
from unittest.mock import patch

import mobula
import skips
from agents_comparison import Enough, recorded_warnings

from support import TestCase


def pay() -> str:
    return "receipt"


def refund() -> None:
    raise mobula.Fatal("the account is closed")


def paying(flow):
    return flow.options(once=True).step(pay)


@mobula.workflow("outcomes.slow/1")
async def slow(flow: mobula.Flow) -> str:
    await flow.sleep(60)
    return "shipped"


async def sell_out(flow):
    await flow.sleep(10)
    raise LookupError("sold out")


async def refund_late(flow):
    await flow.sleep(20)
    await flow.step(refund)


async def gather_fails(flow):
    await asyncio.gather(paying(flow), sell_out(flow))


async def outer_gather_fails(flow):
    await asyncio.gather(asyncio.gather(paying(flow), flow.sleep(1)), sell_out(flow))


async def gather_fails_around_a_timeout(flow):
    await asyncio.gather(asyncio.wait_for(paying(flow), 60), sell_out(flow))


async def gather_fails_and_its_task_is_read(flow):
    task = asyncio.create_task(paying(flow))
    try:
        await asyncio.gather(task, sell_out(flow))
    finally:
        task.result()


async def gather_fails_and_its_receipt_is_kept(flow):
    async def keep():
        receipts.append(await paying(flow))

    receipts = []
    await asyncio.gather(keep(), sell_out(flow))


async def gather_fails_before_a_payment(flow):
    async def pay_late():
        await flow.sleep(20)
        await paying(flow)

    await asyncio.gather(pay_late(), sell_out(flow))


async def gather_succeeds(flow):
    await asyncio.gather(paying(flow), flow.step(refund), return_exceptions=True)


async def gather_raises_the_failure(flow):
    with suppress(mobula.StepFailed):
        await asyncio.gather(asyncio.gather(flow.step(refund)), flow.sleep(1))


async def gather_fails_before_another_failure(flow):
    await asyncio.gather(refund_late(flow), sell_out(flow))


async def gather_times_out_after_a_failure(flow):
    await asyncio.wait_for(asyncio.gather(flow.step(refund), flow.sleep(60), return_exceptions=True), 10)


async def task_is_forgotten(flow):
    asyncio.ensure_future(paying(flow))  # noqa: RUF006


async def wait_ends_at_an_error(flow):
    tasks = [asyncio.create_task(it) for it in (paying(flow), sell_out(flow))]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
    tasks[1].result()


async def wait_is_checked(flow):
    (task,), _ = await asyncio.wait([asyncio.create_task(paying(flow))])
    assert task.exception() is None


async def first_completed_is_enough(flow):
    await next(iter(asyncio.as_completed([flow.now(), asyncio.wait_for(flow.child(slow), 90)])))


async def shield_succeeds(flow):
    await asyncio.shield(paying(flow))


async def shield_times_out(flow):
    await asyncio.wait_for(asyncio.shield(refund_late(flow)), 10)


async def group_succeeds(flow):
    async with asyncio.TaskGroup() as group:
        group.create_task(paying(flow))


async def group_fails(flow):
    with suppress(Exception):
        async with asyncio.TaskGroup() as group:
            group.create_task(paying(flow))
            group.create_task(sell_out(flow))


PAID, FAILED = '"pay" .* has had its effect', '"refund" has failed'
WARNINGS = {
    gather_fails: PAID,
    outer_gather_fails: PAID,
    gather_fails_around_a_timeout: PAID,
    gather_fails_and_its_task_is_read: "^$",
    gather_fails_and_its_receipt_is_kept: "^$",
    gather_fails_before_a_payment: PAID,
    gather_succeeds: "^$",
    gather_raises_the_failure: "^$",
    gather_fails_before_another_failure: FAILED,
    gather_times_out_after_a_failure: FAILED,
    task_is_forgotten: PAID,
    wait_ends_at_an_error: PAID,
    wait_is_checked: "^$",
    first_completed_is_enough: '"outcomes.slow/1" .* has had its effect',
    shield_succeeds: "^$",
    shield_times_out: FAILED,
    **({group_succeeds: "^$", group_fails: PAID} if sys.version_info >= (3, 11) else {}),
}


async def scope_around_a_child(flow):
    import anyio

    with anyio.move_on_after(10):
        shipment = await flow.child(slow_to_cancel)
        await flow.sleep(3_600)
        return "too late"
    return shipment


async def scope_around_a_gather(flow):
    import anyio

    with anyio.move_on_after(10):
        await asyncio.gather(flow.child(slow_to_cancel))
    return "shipped"


@mobula.workflow("outcomes.slow_to_cancel/1")
async def slow_to_cancel(flow: mobula.Flow) -> str:
    await flow.options(despite_cancel=True).step(pay)
    with suppress(asyncio.CancelledError):
        await flow.sleep(60)
    return "shipped"


@mobula.workflow("outcomes.waiting/1")
async def waiting(flow: mobula.Flow, way: str) -> str:
    result = None
    with suppress(LookupError, asyncio.TimeoutError):
        result = await globals()[way](flow)
    await flow.sleep(600)
    return str(result)


@mobula.workflow("outcomes.continuing/1")
async def continuing(flow: mobula.Flow, is_first: bool) -> None:
    if is_first:
        with suppress(LookupError):
            await gather_fails(flow)
        await flow.continue_as_new(False)


class Outcomes(TestCase):
    def warnings_of(self, workflow, input):
        """Returns the warnings as one text. The first execution sleeps and is replayed, which is enough."""

        def check(run):
            self.assertIsNone(run.error)
            raise Enough

        with recorded_warnings() as warnings, patch("mobula._durable.attempts.log"):
            self.assertRaises(Enough, mobula.CrashTest(workflow, input).run, check)
        return " ".join(warnings)

    def test_an_outcome_is_reported_exactly_if_no_code_reads_it(self):
        for way, expected in WARNINGS.items():
            with self.subTest(way.__name__):
                self.assertRegex(self.warnings_of(waiting, way.__name__), expected)

    def test_it_is_also_reported_when_the_workflow_continues_as_new(self):
        self.assertRegex(self.warnings_of(continuing, True), PAID)

    @skips.unless_installed("anyio")
    def test_a_timeout_of_anyio_waits_for_an_outcome_without_spinning(self):
        for way in "scope_around_a_child", "scope_around_a_gather":
            mobula.CrashTest(waiting, way).run(lambda run: run.result == "shipped")
