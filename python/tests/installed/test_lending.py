"""Code that waits for other work lends out its cores, on a node that has only one."""

import asyncio
import contextlib
import io
import time
from unittest import mock

import mobula
from mobula._runtime.driver import current

from support import TestCase, eventually, get


@mobula.task
def double(n):
    return 2 * n


@mobula.task
def delegate(n):
    return mobula.get(double.remote(n))


@mobula.actor(cpus=1)
class Manager:
    def delegate(self, n):
        return mobula.get(double.remote(n))

    def use_executor(self, n):
        with mobula.Executor() as executor:
            return executor.submit(abs, n).result()


@mobula.actor(cpus=1)
class AsyncManager:
    async def ask(self, other, n):
        return await other.delegate.remote(n)

    async def delegate_in_background(self, n):
        self.background = asyncio.ensure_future(double.remote(n))

    async def result(self):
        return await self.background


def free(resource):
    return mobula.status()["nodes"][0][f"free_{resource}"]


class Lending(TestCase):
    @classmethod
    def setUpClass(cls):
        mobula.init(cpus=1, gpus=1, resources={"licence": 1})
        cls.addClassCleanup(mobula.shutdown)

    def test_a_task_lends_its_core_and_keeps_its_gpu_and_its_resources(self):
        @mobula.task(gpus=1, resources={"licence": 0.5})
        def hold():
            return mobula.get(mobula.task(lambda: (free("gpus"), free("resources"))).remote())

        self.assertEqual(get(hold.remote()), (0, {"licence": 0.5}))
        nested = delegate.options(resources={"licence": 1})
        self.assertEqual(get([nested.remote(n) for n in range(3)]), [0, 2, 4])

    def test_an_actor_lends_its_core_and_takes_it_back(self):
        manager = Manager.remote()
        self.addCleanup(mobula.kill, manager)
        self.assertEqual(get([manager.delegate.remote(2), manager.use_executor.remote(-3)]), [4, 3])
        eventually(lambda: free("cpus") == 0)
        # No idle lease has it either, since that would give way to this task.
        eventually(lambda: not mobula.wait([double.remote(1)], timeout=0.5)[0])

    def test_coroutines_lend_the_core_to_tasks_and_to_other_actors(self):
        first = AsyncManager.remote()
        self.addCleanup(mobula.kill, first)
        get(first.delegate_in_background.remote(4))
        self.assertEqual(get(first.result.remote()), 8)
        second = Manager.remote()
        self.addCleanup(mobula.kill, second)
        self.assertEqual(get(first.ask.remote(second, 5)), 10)

    def test_a_task_lends_its_core_to_a_generator_and_to_a_reservation(self):
        @mobula.task(cpus=1)
        def count():
            yield from range(3)

        @mobula.task(resources={"licence": 1})
        def use():
            items = list(count.remote())
            with mobula.reserve([{"cpus": 1}]) as pool, current().waiting():
                while not all(pool.nodes()):
                    time.sleep(0.01)
            return items

        self.assertEqual(get(use.remote()), [0, 1, 2])

    def test_a_task_lends_its_core_within_its_bundle(self):
        @mobula.task(gpus=1)
        def inner(pool):
            return mobula.get(double.options(within=pool).remote(6))

        with mobula.reserve([{"cpus": 1, "gpus": 1}]) as pool:
            self.assertEqual(get(inner.options(within=pool).remote(pool)), 12)

    def test_work_that_can_never_start_says_so_in_plain_units(self):
        expected = r"it needs 0.5 CPU, 3 GPU; even empty, [^(]+ is too small \(needs 3 GPU, has 1\)"
        task, actor = delegate.options(cpus=0.5, gpus=3), Manager.options(cpus=0.5, gpus=3).remote()
        for ref in task.remote(1), actor.delegate.remote(1):
            self.assertRaisesRegex(mobula.UnschedulableError, expected, get, ref)

    def test_a_wait_for_a_reservation_says_what_its_bundles_need(self):
        notes = io.StringIO()

        def has_reported():
            self.assertRaises(mobula.GetTimeoutError, mobula.get, ready, timeout=0.3)
            return "large waits for room for 2 x (1024 MiB, 8 GPU), as pack" in notes.getvalue()

        with mobula.reserve([{"gpus": 8, "memory": "1GiB"}] * 2, name="large") as pool:
            ready = pool.ready()
            with (
                mock.patch("mobula._runtime.waiting.REPORT_INTERVAL_S", 0.1),
                contextlib.redirect_stderr(notes),
            ):
                eventually(has_reported)
            ready.cancel()
