"""Tasks that go straight to a worker behave like those through the node."""

import io
import os
import signal
import time
from contextlib import redirect_stdout
from unittest import addModuleCleanup, mock

import mobula
from mobula._runtime import channel
from nodes import Nodes
from test_channels import gate, needs_channels

from support import PATIENCE_S, TestCase, WithNode, eventually, get


def setUpModule():
    # On a busy machine, channels end before they are of use.
    pause = mock.patch.object(channel, "PAUSE_CALLS_MAX", 0)
    pause.start()
    addModuleCleanup(pause.stop)


def runner(**options):
    """Returns a task that calls a function. With a marker, its first attempt does so only on a channel."""

    def run(function, *args, marker=None):
        if marker is not None and not marker.exists():
            channels = mobula._runtime.session.Session.current.callers.by_number.values()
            if not any(it.is_running for it in channels):
                return None
            marker.touch()
        return function(*args)

    return mobula.task(run, **options)


def open_channel(task):
    deadline = time.monotonic() + PATIENCE_S
    while get(ref := task.remote(int)) or not ref._handle.is_private:
        assert time.monotonic() < deadline, "no task took a channel"


def begin_directly(folder, task, function, *args):
    """Returns the reference of a task that has begun on a channel."""
    marker = folder / os.urandom(8).hex()
    while not marker.exists():
        open_channel(task)
        ref = task.remote(function, *args, marker=marker)
        eventually(lambda ref=ref: marker.exists() or ref.done())
    return ref


@needs_channels
class OneNode(WithNode):
    def directly(self, task, function, *args):
        return begin_directly(self.folder, task, function, *args)

    def test_results_errors_and_output_arrive_on_either_path(self):
        task = runner()
        self.assertEqual(get(task.remote(abs, self.directly(task, min, -1, -2))), 2)
        self.assertEqual(get(get(self.directly(task, mobula.put, 7))), 7)
        self.assertEqual(get(self.directly(task, bytes, 5 << 20)), bytes(5 << 20))
        self.assertRaises(ZeroDivisionError, get, self.directly(task, divmod, 1, 0))
        with redirect_stdout(io.StringIO()) as shown:
            get(self.directly(task, print, "hello"))
        self.assertRegex(shown.getvalue(), r"\[run pid=\d+\] hello")

    def test_each_task_runs_once_and_is_counted_once_while_the_paths_change(self):
        def note(path, number):
            with open(path, "a") as file:
                print(number, file=file)
            return number

        task, path = runner(name="noted"), self.folder / "numbers"
        expected, direct = [], 0
        while direct < 100:
            numbers = range(len(expected), len(expected) + 23)
            ones, together = numbers[:20], numbers[20:]
            for number in ones:
                self.assertEqual(get(ref := task.remote(note, path, number)), number)
                direct += ref._handle.is_private
            self.assertEqual(get([task.remote(note, path, number) for number in together]), list(together))
            expected += numbers
        self.assertEqual(sorted(map(int, path.read_text().split())), expected)
        (status,) = (it for it in mobula.status()["tasks"] if it["name"] == "noted")
        self.assertEqual((status["done"], status["failed"], status["running"]), (len(expected), 0, 0))

    def test_a_crash_uses_a_retry_or_fails_a_task_that_has_none(self):
        def crash_once(marker):
            if not marker.exists():
                marker.touch()
                os._exit(1)
            return "again"

        self.assertEqual(get(self.directly(runner(retries=1), crash_once, self.folder / "a")), "again")
        ref = self.directly(runner(once=True), crash_once, self.folder / "b")
        self.assertRaises(mobula.WorkerCrashedError, get, ref)

    def test_the_task_behind_which_an_offer_is_lost_is_retried(self):
        def crash_beside_offer(marker):
            channels = mobula._runtime.session.Session.current.callers.by_number.values()
            if channels and not any(it.is_running for it in channels) and not marker.exists():
                marker.touch()
                os._exit(1)
            return "done"

        task = mobula.task(crash_beside_offer, retries=1)
        for marker in (self.folder / str(number) for number in range(5)):
            while not marker.exists():
                self.assertEqual(get(task.remote(marker)), "done")

    def test_a_cancellation_interrupts_the_task(self):
        def block_until_interrupted(block, interrupted):
            try:
                block()
            except KeyboardInterrupt:
                interrupted.touch()

        (block, begun, _), interrupted = gate(self.folder), self.folder / "interrupted"
        ref = self.directly(runner(), block_until_interrupted, block, interrupted)
        eventually(begun.exists)
        ref.cancel()
        self.assertRaises(mobula.TaskCancelledError, get, ref)
        eventually(interrupted.exists)

    def test_a_task_keeps_its_resources_and_lends_its_cores_when_it_waits(self):
        # TF-1
        block, _, opened = gate(self.folder)
        first = self.directly(runner(gpus=2), block)
        second = mobula.task(opened.exists, gpus=1).remote()
        # An idle lease is given back after half a second, and the second task would get a GPU then.
        self.assertEqual(mobula.wait([second], timeout=1.5)[0], [])
        opened.touch()
        self.assertEqual(get([first, second]), [None, True])
        child = mobula.task(lambda: 7, cpus=2)
        self.assertEqual(get(self.directly(runner(cpus=2), lambda: mobula.get(child.remote()))), 7)

    def test_a_task_does_not_wait_behind_a_long_one(self):
        task, (block, begun, opened) = runner(), gate(self.folder)
        long = self.directly(task, block)
        eventually(begun.exists)
        self.assertEqual(get([task.remote(abs, -number) for number in range(20)]), list(range(20)))
        opened.touch()
        self.assertIsNone(get(long))

    def test_spread_tasks_take_no_channel(self):
        task = runner(spread=True)
        for _ in range(50):
            get(ref := task.remote(int))
            self.assertFalse(ref._handle.is_private)


@needs_channels
class PausedDriver(TestCase):
    def test_its_channel_keeps_no_core(self):
        done = self.run_program("""
            import mobula, os, signal

            def stop_and_wait(driver):
                os.kill(driver, signal.SIGSTOP)
                try:
                    mobula.get(mobula.task(lambda: 0, cpus=2).remote(), timeout=60)
                finally:
                    os.kill(driver, signal.SIGCONT)

            @mobula.actor(cpus=0)
            class Stopper:
                def run(self, *args):
                    return args and stop_and_wait(*args)

            mobula.init(cpus=2)
            stopper, task = Stopper.remote(), mobula.task(lambda: 0)
            mobula.get(stopper.run.remote())
            while mobula.get(ref := task.remote()) or not ref._handle.is_private:
                pass
            mobula.get(stopper.run.remote(os.getpid()))
            print(mobula.get(task.remote()))
        """)
        self.assertEqual(done.stdout, "0\n", done.stderr)


@needs_channels
class InACluster(Nodes):
    def test_a_task_on_the_channel_to_a_drained_node_finishes_and_later_ones_move(self):
        self.start("first")
        self.join()
        task, (block, begun, opened) = runner(once=True), gate(self.folder)
        (first,) = self.nodes.values()
        running = begin_directly(self.folder, task, lambda: (block(), os.getppid())[1])
        eventually(begun.exists)
        self.start("second")
        eventually(lambda: len(mobula.status()["nodes"]) == 2)
        first.send_signal(signal.SIGTERM)
        eventually(lambda: get(runner().remote(os.getppid)) != first.pid)
        opened.touch()
        self.assertEqual(get(running), first.pid)
        first.wait()
        self.assertNotEqual(get(begin_directly(self.folder, task, os.getppid)), first.pid)

    def test_the_death_of_that_node_uses_a_retry_or_fails_a_task_that_has_none(self):
        def kill_node_once(marker):
            if not marker.exists():
                marker.touch()
                os.kill(os.getppid(), signal.SIGKILL)
                signal.pause()
            return "again"

        self.start("first")
        self.start("second")
        self.join()
        ref = begin_directly(self.folder, runner(retries=1), kill_node_once, self.folder / "a")
        self.assertEqual(get(ref), "again")
        ref = begin_directly(self.folder, runner(once=True), kill_node_once, self.folder / "b")
        self.assertRaises(mobula.WorkerCrashedError, get, ref)
