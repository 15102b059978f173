"""Calls that go straight to the worker of an actor behave like those through the node."""

import asyncio
import io
import os
import threading
import unittest
from contextlib import redirect_stdout, suppress
from signal import SIGKILL, SIGSTOP, SIGTERM
from unittest import mock

import mobula
import numpy
from mobula._platform import IS_PORTABLE
from mobula._runtime import channel
from mobula._runtime.frames import LOCKS_EXCLUDE_SIGNALS
from nodes import Nodes

from support import PATIENCE_S, TestCase, WithNode, eventually, get, has_ended

needs_channels = unittest.skipIf(
    IS_PORTABLE or not LOCKS_EXCLUDE_SIGNALS, "only Linux with Python 3.11 or later has channels"
)


def setUpModule():
    # A channel then ends only for the reason that a test gives it.
    term = mock.patch.multiple(channel, TERM_MS=1000 * PATIENCE_S, PAUSE_CALLS_MAX=0)
    term.start()
    unittest.addModuleCleanup(term.stop)


def log(**options):
    """The class is pickled by value, because the nodes of a cluster cannot import this module."""

    class Log:
        def __init__(self):
            self.items = []

        def add(self, item):
            self.items.append(item)
            return list(self.items)

        def run(self, function, *args):
            return function(*args)

        def add_after(self, item, function, *args):
            function(*args)
            return self.add(item)

    return mobula.actor(Log, **options).remote()


def directly(actor, method, *args):
    """Makes a call on a channel."""
    eventually(lambda: is_direct(actor))
    sent = actor._mobula_handle.route.channel.sent
    count, ref = len(sent), method.remote(*args)
    assert len(sent) == count + 1
    return ref


def is_direct(actor):
    get(ref := actor.run.remote(int))
    return ref._handle.is_private


def gate(folder, name="gate"):
    """Returns a function that blocks until a file exists, the file by which it has begun, and that file."""
    begun, opened = folder / f"{name}.begun", folder / f"{name}.opened"

    def block():
        import time

        begun.touch()
        while not opened.exists():
            time.sleep(0.005)

    return block, begun, opened


@needs_channels
class Switching(WithNode):
    def test_calls_keep_their_order_while_they_change_paths(self):
        actor, refs = log(), []
        for item in range(0, 60, 3):
            refs += [directly(actor, actor.add, item), actor.add.remote(mobula.put(item + 1))]
            refs.append(actor.add.remote(item + 2))
        self.assertEqual(get(refs), [list(range(count + 1)) for count in range(60)])

    def test_a_call_on_a_channel_precedes_a_later_one_that_reaches_a_busy_worker_first(self):
        actor, (block, begun, opened) = log(), gate(self.folder)
        other = get(mobula.put([actor]))[0]
        eventually(lambda: is_direct(actor))
        blocked = other.run.remote(block)
        eventually(begun.exists)
        get(mobula.task(os.getpid).remote())
        first = actor.add.remote(1)
        self.assertTrue(first._handle.is_private)
        second = actor.add.remote(2)
        get(mobula.task(os.getpid).remote())
        opened.touch()
        self.assertEqual(get([blocked, first, second]), [None, [1], [1, 2]])

    def test_a_result_can_be_passed_on_before_and_after_it_has_come(self):
        actor, (block, _, opened) = log(), gate(self.folder)
        get(answered := directly(actor, actor.add, 1))
        unanswered = directly(actor, actor.add_after, 2, block)
        both = mobula.task(lambda first, rest: (first, mobula.get(rest))).remote(answered, [unanswered])
        opened.touch()
        self.assertEqual(get(both), ([1], [[1, 2]]))

    def test_results_that_need_the_node_come_through_it(self):
        actor = log()
        self.assertEqual(get(get(directly(actor, actor.run, mobula.put, 7))), 7)
        self.assertFalse(get(directly(actor, actor.run, numpy.ones, 100_000)).flags.writeable)
        self.assertEqual(get(directly(actor, actor.run, bytes, 5 << 20)), bytes(5 << 20))
        self.assertRaises(ZeroDivisionError, get, directly(actor, actor.run, divmod, 1, 0))
        self.assertRaises(mobula.SerializationError, get, directly(actor, actor.run, threading.Lock))

    def test_large_bytes_take_the_channel_and_may_change_after_the_call(self):
        actor, data = log(), os.urandom(1 << 20)
        self.assertEqual(get(ref := directly(actor, actor.run, bytes, data)), data)
        self.assertTrue(ref._handle.is_private)
        self.assertEqual(get(mobula.task(len).remote(ref)), len(data))
        ref = actor.run.remote(bytes, changing := bytearray(data))
        changing[:] = b""
        self.assertEqual(get(ref), data)

    def test_output_precedes_the_answer(self):
        actor = log()
        with redirect_stdout(io.StringIO()) as shown:
            get(directly(actor, actor.run, print, "hello"))
        self.assertRegex(shown.getvalue(), r"\[Log.run pid=\d+\] hello")

    def test_every_way_to_wait_gets_the_answer(self):
        async def awaited():
            return [await directly(actor, actor.run, abs, -n) for n in range(20)]

        actor = log()
        for _ in range(2):
            self.assertEqual(asyncio.run(awaited()), list(range(20)))
        self.assertEqual(get(mobula.wait([directly(actor, actor.add, 1)], timeout=PATIENCE_S)[0]), [[1]])
        eventually(directly(actor, actor.add, 2).done)

    def test_a_call_that_waits_for_a_later_one_is_answered_or_cancelled(self):
        class Waiter:
            async def run(self, function):
                self.event = asyncio.Event()

            async def wait(self):
                await self.event.wait()

            async def set(self):
                self.event.set()

        actor = mobula.actor(Waiter).remote()
        get([directly(actor, actor.wait), actor.set.remote()])
        (ref := directly(actor, actor.wait)).cancel()
        self.assertRaises(mobula.TaskCancelledError, get, ref)

    def test_threads_share_a_channel(self):
        def work(name):
            for item in range(100):
                actor.add.remote((name, 2 * item))
                get(actor.add.remote((name, 2 * item + 1)))
                get(actor.run.remote(int))

        actor = log()
        threads = [threading.Thread(target=work, args=[name]) for name in "ab"]
        for step in threading.Thread.start, threading.Thread.join:
            list(map(step, threads))
        items = get(actor.add.remote(("", 0)))
        for name in "ab":
            self.assertEqual([item for by, item in items if by == name], list(range(200)))

    def test_the_status_counts_each_call_once(self):
        class Counted:
            def run(self, function):
                pass

            def count(self, divisor):
                return 1 / divisor

        actor = mobula.actor(Counted).remote()
        for _ in range(10):
            get(directly(actor, actor.count, 1))
        self.assertRaises(ZeroDivisionError, get, directly(actor, actor.count, 0))
        (status,) = (it for it in mobula.status()["tasks"] if it["name"] == "Counted.count")
        self.assertEqual((status["done"], status["failed"], status["running"]), (10, 1, 0))

    def test_an_actor_ends_with_its_last_handle_after_its_last_call(self):
        actor = log()
        ref = directly(actor, actor.run, os.getpid)
        del actor
        eventually(lambda: has_ended(get(ref)))


@needs_channels
class Deaths(WithNode):
    def test_a_crash_is_blamed_on_the_running_call_and_the_next_run_gets_the_others(self):
        # TO-4
        actor, (block, begun, _) = log(restarts=2), gate(self.folder)
        pid = get(actor.run.remote(os.getpid))
        refs = [directly(actor, actor.run, block), actor.add.remote(1), actor.add.remote(2)]
        eventually(begun.exists)
        os.kill(pid, SIGKILL)
        self.assertRaisesRegex(mobula.ActorDiedError, "during Log.run, which may have run", get, refs[0])
        self.assertEqual(get(refs[1:]), [[1], [1, 2]])

    def test_a_call_that_waits_on_a_channel_survives_the_crash_of_another(self):
        actor, (block, begun, _) = log(restarts=2), gate(self.folder)
        other, pid = get(mobula.put([actor]))[0], get(actor.run.remote(os.getpid))
        eventually(lambda: is_direct(actor))
        running = directly(other, other.run, block)
        eventually(begun.exists)
        waiting = actor.add.remote(1)
        self.assertTrue(waiting._handle.is_private)
        os.kill(pid, SIGKILL)
        self.assertRaises(mobula.ActorDiedError, get, running)
        self.assertEqual(get(waiting), [1])

    def test_a_retry_precedes_later_calls_even_if_nobody_waits(self):
        def crash_once(marker):
            if not marker.exists():
                marker.touch()
                os._exit(1)

        actor = log(restarts=1, retries=1)
        first = directly(actor, actor.add_after, 1, crash_once, self.folder / "crashed")
        eventually(lambda: first._handle.outcome is not None)
        self.assertEqual(get([first, actor.add.remote(2)]), [[1], [1, 2]])

    def test_a_kill_fails_the_call_in_flight_and_later_ones(self):
        for kill in mobula.kill, lambda actor: get(mobula.task(mobula.kill).remote(actor)):
            actor, (block, begun, _) = log(), gate(self.folder, kill.__name__)
            ref = directly(actor, actor.run, block)
            eventually(begun.exists)
            kill(actor)
            self.assertRaisesRegex(mobula.ActorDiedError, "killed", get, ref)
            self.assertRaisesRegex(mobula.ActorDiedError, "killed", get, actor.add.remote(1))

    def test_a_stored_call_is_stored_before_its_answer(self):
        class Stored:
            count = 0

            def run(self, function):
                pass

            @mobula.stored
            def add(self):
                self.count += 1
                return self.count, os.getpid()

        actor = mobula.actor(Stored).remote()
        pid = get(directly(actor, actor.add))[1]
        down = mobula.monitor(actor)
        os.kill(pid, SIGKILL)
        get(down)
        self.assertEqual(get(actor.add.remote())[0], 2)


@needs_channels
class Signals(TestCase):
    def test_interrupts_lose_and_repeat_no_call_and_handlers_can_call_too(self):
        done = self.run_program("""
            import itertools, mobula, signal

            @mobula.actor
            class Counter:
                def __init__(self):
                    self.counts = {"main": itertools.count(1), "handler": itertools.count(1)}

                def next(self, name):
                    return next(self.counts[name])

            def interrupt(*_):
                if armed:
                    raise armed.pop()

            counter, direct = Counter.remote(), 0
            signal.signal(signal.SIGALRM, interrupt)
            for n in range(1, 1_000):
                ref = counter.next.remote("main")
                try:
                    armed = [KeyboardInterrupt]
                    signal.setitimer(signal.ITIMER_REAL, (1 + n % 100) / 1e6)
                    mobula.get(ref)
                    armed = []
                except KeyboardInterrupt:
                    pass
                assert mobula.get(ref) == n
                direct += ref._handle.is_private

            nested, expected = [], itertools.count(1_000)
            signal.setitimer(signal.ITIMER_REAL, 0)
            call = counter.next.remote
            signal.signal(signal.SIGALRM, lambda *_: nested.append(mobula.get(call("handler"))))
            for n in range(1, 200):
                for _ in range(12):
                    assert mobula.get(counter.next.remote("main")) == next(expected)
                signal.setitimer(signal.ITIMER_REAL, n / 2e6)
                while len(nested) < n:
                    assert mobula.get(counter.next.remote("main")) == next(expected)
            print(nested == list(range(1, 200)), direct > 0)
        """)
        self.assertEqual(done.stdout, "True True\n", done.stderr)


@needs_channels
class OtherNodes(Nodes):
    def test_a_drain_finishes_the_running_call_and_moves_the_waiting_ones(self):
        self.start("first")
        self.join()
        actor, (block, begun, opened) = log(checkpoint=True), gate(self.folder)
        other, node = get(mobula.put([actor]))[0], get(actor.run.remote(os.getppid))
        self.start("second")
        eventually(lambda: len(mobula.status()["nodes"]) == 2)
        eventually(lambda: is_direct(actor))
        refs = [directly(other, other.add_after, 1, block)]
        eventually(begun.exists)
        refs.append(actor.add.remote(2))
        self.assertTrue(refs[1]._handle.is_private)
        self.nodes[node].send_signal(SIGTERM)
        # The worker has given the waiting call back, and the driver has handed it over.
        eventually(lambda: not refs[1]._handle.is_private)
        refs.append(actor.add.remote(3))
        opened.touch()
        self.assertEqual(get(refs), [[1], [1, 2], [1, 2, 3]])
        self.assertNotEqual(get(directly(actor, actor.run, os.getppid)), node)

    def test_the_worker_of_a_silent_node_answers_only_until_the_term_is_over(self):
        def is_answered(ref):
            ref._handle.mark_read()
            with suppress(mobula.GetTimeoutError):
                return mobula.get(ref, timeout=0.5) == 0

        self.start("first")
        self.join()
        actor = log()
        node = get(actor.run.remote(os.getppid))
        mobula.status()
        with mock.patch.object(channel, "TERM_MS", 1000):
            eventually(lambda: is_direct(actor))
        os.kill(node, SIGSTOP)
        eventually(lambda: not is_answered(actor.run.remote(int)))
        self.end(node, SIGKILL)
