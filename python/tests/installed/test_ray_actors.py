"""What Ray Core's pages on actors describe. docs/reference/ray.md lists the pages."""

import asyncio
import contextlib
import gc
import io
import os
import sys
import threading
import unittest
import weakref
from pathlib import Path
from unittest import mock

import mobula
import mobula.ray as ray
from mobula._platform import IS_PORTABLE
from mobula.ray.exceptions import ActorDiedError, RayActorError, RayTaskError, TaskCancelledError
from mobula.ray.experimental.state.api import get_actor as state_of
from mobula.ray.util import ActorPool
from mobula.ray.util.queue import Empty, Full, Queue

from support import PATIENCE_S, WithNode, crash_once, eventually, get, has_ended


def log_class(**options):
    @ray.remote(**options)
    class Log:
        LIMIT = 3

        def __init__(self):
            self.lines = []

        def add(self, line):
            self.lines.append(line)
            return self.lines[-Log.LIMIT :]

        @ray.method(num_returns=2)
        def ends(self):
            return self.lines[0], self.lines[-1]

        def __len__(self):
            return len(self.lines)

    return Log


def inside(actor, function, *args):
    """Runs a function in the process of an actor."""
    return actor.__ray_call__.remote(lambda _, *args: function(*args), *args)


class Actors(WithNode):
    def test_calls_keep_their_order_while_an_argument_is_missing(self):
        log, gate = log_class().remote(), self.folder / "gate"
        log.add.remote(ray.remote(lambda: eventually(gate.exists) or "first").remote())
        second = log.add.remote("second")
        gate.touch()
        self.assertEqual(get(second), ["first", "second"])

    def test_a_handle_has_all_methods_and_their_options_in_any_process(self):
        log = log_class().options(name="shared").remote()
        self.addCleanup(ray.kill, log)
        get(ray.remote(lambda log: ray.get([log.add.remote(line) for line in "ab"])).remote(log))
        self.assertEqual(get(ray.get_actor("shared").ends.remote()), ["a", "b"])
        self.assertEqual(get(log.ends.options(num_returns=1).remote()), ("a", "b"))
        self.assertEqual(get([log.__len__.remote(), log.__ray_ready__.remote()]), [2, True])
        self.assertRaises(TypeError, log.add.remote, 1, 2)
        self.assertRaises(AttributeError, getattr, log, "missing")

    def test_the_class_is_described_as_libraries_expect(self):
        Log = log_class()
        self.assertEqual((type(Log).__name__, Log.__ray_actor_class__().lines), ("ActorClass(Log)", []))
        self.assertIn("add", dir(Log))
        self.assertRaises(TypeError, Log)
        with self.assertRaisesRegex(TypeError, "inherit"):

            class Derived(Log):
                pass

    def test_a_name_is_unique_in_its_namespace_until_its_actor_is_killed(self):
        Log = log_class(name="a/b", namespace="one")
        first, other = Log.remote(), Log.options(namespace="two").remote()
        self.assertRaisesRegex(ValueError, "already taken", Log.remote)
        self.assertEqual(Log.options(get_if_exists=True).remote(), first)
        self.assertEqual(ray.get_actor("a/b", namespace="two"), other)
        self.assertRaises(ValueError, ray.get_actor, "a/b")
        ray.kill(first)
        self.assertNotEqual(Log.remote(), first)

    def test_an_actor_knows_itself(self):
        def describe():
            own = ray.get_runtime_context()
            return own.get_actor_id(), own.get_actor_name(), own.current_actor

        for name in "self", None:
            log = log_class().options(name=name).remote()
            self.assertEqual(get(inside(log, describe)), (log._actor_id.hex(), name or "", log))

    @unittest.skipIf(IS_PORTABLE, "only Linux has titles of processes")
    def test_the_title_of_a_process_names_its_task_its_actor_or_its_call(self):
        def title(*_):
            return Path("/proc/self/cmdline").read_text().strip("\0 ")

        log = log_class().remote()
        calls = [log.__ray_call__.options(name=name).remote(title) for name in (None, "warm up", None)]
        titles = get([ray.remote(title).remote(), *calls])
        self.assertEqual(titles, ["ray::title", "ray::Log", "ray::warm up", "ray::Log"])

    def test_an_attribute_does_not_hide_the_method_of_its_name(self):
        @ray.remote
        class Counter:
            def __init__(self):
                self.count = 7

            def count(self):
                return self.count

        self.assertEqual(get(Counter.remote().count.remote()), 7)

    def test_a_name_ends_with_the_last_handle(self):
        log = log_class(name="brief").remote()
        self.assertIn("brief", ray.util.list_named_actors())
        del log
        eventually(lambda: "brief" not in ray.util.list_named_actors())
        self.assertEqual(get(log_class(name="brief").remote().add.remote("new")), ["new"])

    def test_get_if_exists_returns_no_actor_that_is_ending(self):
        shared = log_class().options(name="cache", get_if_exists=True)
        log = shared.remote()
        get(log.add.remote("old"))
        log = shared.remote()
        self.assertEqual(get(log.add.remote("kept")), ["old", "kept"])
        # The node learns of the dropped handle only after it has answered the next lookup.
        writer, late = log._mobula_handle.session.writer, []
        with mock.patch.object(writer, "send", late.append):
            del log

        def look_up(name, original=mobula.lookup):
            found = original(name)
            while late:
                writer.send(late.pop())
            return found

        with mock.patch("mobula.api.lookup", look_up):
            log = shared.remote()
        self.assertEqual(get(log.add.remote("new")), ["new"])

    def test_the_start_of_a_detached_actor_does_not_wait_for_its_constructor(self):
        gate = self.folder / "gate"
        slow = ray.remote(type("Slow", (), {"__init__": lambda _: eventually(gate.exists)}))
        self.addCleanup(ray.kill, slow.options(name="slow", lifetime="detached").remote())
        gate.touch()
        self.assertTrue(get(ray.get_actor("slow").__ray_ready__.remote()))

    def test_a_handle_refuses_more_than_max_pending_calls(self):
        log, gate = log_class(max_pending_calls=1).remote(), self.folder / "gate"
        first = inside(log, eventually, gate.exists)
        self.assertRaises(ray.exceptions.PendingCallsLimitExceeded, log.add.remote, "early")
        gate.touch()
        get(first)
        self.assertEqual(get(log.add.remote("late")), ["late"])


class Concurrency(WithNode):
    def test_the_calls_of_an_async_actor_overlap_and_can_be_cancelled(self):
        @ray.remote
        class Signal:
            def __init__(self):
                self.event = asyncio.Event()

            async def wait(self):
                return await self.event.wait()

            def send(self):
                self.event.set()

        signal = Signal.remote()
        waiting, cancelled = signal.wait.remote(), signal.wait.remote()
        ray.cancel(cancelled)
        self.assertRaises(TaskCancelledError, get, cancelled)
        signal.send.remote()
        self.assertTrue(get(waiting))

    def test_a_failed_call_frees_its_locals_without_the_collector(self):
        def fail():
            gc.disable()
            activations = set()
            sys.activations = weakref.ref(activations)
            raise RuntimeError("out of memory")

        async def fail_later():
            fail()

        class Plain:
            def call(self, function):
                return function()

        class Async:
            async def call(self, function):
                return function()

        retried = ray.remote(Plain).remote().call.options(retry_exceptions=True, max_task_retries=1)
        native = mobula.actor(Plain).remote().call
        cases = [(ray.remote(Async).remote().call, fail), (retried, fail), (retried, fail_later)]
        for call, function in [*cases, (native, fail_later)]:
            self.assertRaisesRegex(RuntimeError, "out of memory", get, call.remote(function))
            self.assertIsNone(get(call.remote(lambda: sys.activations())))

    def test_a_call_that_waits_for_its_argument_holds_up_no_later_call_of_an_async_actor(self):
        @ray.remote
        class Mailbox:
            def __init__(self):
                self.letters = asyncio.Queue()

            async def take(self):
                return await self.letters.get()

            async def put(self, letter):
                self.letters.put_nowait(letter)
                return letter

        mailbox = Mailbox.remote()
        again = mailbox.put.remote(mailbox.take.remote())
        mailbox.put.remote("hello")
        self.assertEqual(get(again), "hello")

    def test_the_calls_of_a_threaded_actor_overlap(self):
        @ray.remote(max_concurrency=2)
        class Pair:
            def __init__(self):
                self.barrier = threading.Barrier(2)

            def meet(self):
                return self.barrier.wait(PATIENCE_S)

        pair = Pair.remote()
        self.assertEqual(sorted(get([pair.meet.remote(), pair.meet.remote()])), [0, 1])

    def test_a_full_concurrency_group_stops_only_its_own_calls(self):
        @ray.remote(concurrency_groups={"io": 1})
        class Server:
            def __init__(self):
                self.gate, self.entered = threading.Event(), 0

            @ray.method(concurrency_group="io")
            def read(self):
                self.entered += 1
                return self.gate.wait(PATIENCE_S)

            def count(self):
                return self.entered

            def open(self):
                self.gate.set()

        server = Server.remote()
        reads = [server.read.remote() for _ in range(3)]
        eventually(lambda: get(server.count.remote()))
        self.assertEqual(get(server.count.remote()), 1)
        self.assertRaises(ValueError, server.count.options, concurrency_group="compute")
        server.open.remote()
        self.assertEqual(get(reads), [True] * 3)


class Ends(WithNode):
    def test_a_method_that_blocks_the_event_loop_of_its_group_stops_no_other_group(self):
        @ray.remote(concurrency_groups={"control": 1})
        class Gate:
            def __init__(self):
                self.opened, self.loop = threading.Event(), asyncio.get_running_loop()

            async def block(self):
                return self.opened.wait(PATIENCE_S) and self.loop is asyncio.get_running_loop()

            @ray.method(concurrency_group="control")
            async def open(self):
                self.opened.set()

        gate = Gate.remote()
        self.assertEqual(get([gate.block.remote(), gate.open.remote()]), [True, None])

    def test_an_actor_ends_with_its_last_handle_and_runs_its_hook(self):
        marker = self.folder / "ended"
        actor = ray.remote(type("Hooked", (), {"__ray_shutdown__": lambda _: marker.touch()})).remote()
        pid = get(inside(actor, os.getpid))
        del actor
        eventually(lambda: has_ended(pid))
        self.assertTrue(marker.exists())

    def test_an_actor_with_an_endless_call_ends_with_its_owner(self):
        @ray.remote
        class Sampler:
            def pid(self):
                return os.getpid()

            def run(self):
                threading.Event().wait()

        @ray.remote
        class Trial:
            def train(self):
                self.sampler = Sampler.remote()
                pid = ray.get(self.sampler.pid.remote())
                self.sampler.run.remote()
                return pid

        for way in "handle", "exit":
            trial = Trial.remote()
            pid = get(trial.train.remote())
            with contextlib.redirect_stderr(io.StringIO()) as errors:
                if way == "exit":
                    trial.__ray_terminate__.remote()
                else:
                    del trial
                eventually(lambda pid=pid: has_ended(pid))
                eventually(lambda errors=errors: "a call of Sampler.run was dropped" in errors.getvalue())

    def test_an_actor_that_exits_is_not_restarted(self):
        def exit_and_catch():
            with contextlib.suppress(SystemExit):
                ray.actor.exit_actor()

        ways = [
            lambda log: inside(log, exit_and_catch),
            lambda log: inside(log, ray.actor.exit_actor),
            lambda log: inside(log, sys.exit),
            lambda log: log.__ray_terminate__.remote(),
        ]
        for leave in ways:
            log = log_class(max_restarts=-1).remote()
            before = log.add.remote("before")
            self.assertRaises(ActorDiedError, get, leave(log))
            self.assertEqual(get(before), ["before"])
            self.assertRaises(ActorDiedError, get, log.add.remote("after"))
        self.assertRaises(TypeError, ray.actor.exit_actor)

    def test_a_failed_constructor_is_the_death_of_its_actor(self):
        broken = ray.remote(type("Broken", (), {"__init__": lambda _: 1 / 0})).remote()
        with self.assertRaisesRegex(ActorDiedError, "ZeroDivisionError") as caught:
            get(broken.__ray_ready__.remote())
        self.assertNotIsInstance(caught.exception, RayTaskError)

    def test_a_crashed_actor_starts_afresh_as_often_as_it_may(self):
        log = log_class(max_restarts=1).remote()
        log.add.remote("lost")
        self.assertRaises(RayActorError, get, inside(log, sys.exit, 1))
        self.assertEqual(get(log.add.remote("new")), ["new"])
        self.assertTrue(get(inside(log, lambda: ray.get_runtime_context().was_current_actor_reconstructed)))
        self.assertEqual(state_of(log._actor_id.hex())["state"], "ALIVE")
        self.assertRaises(RayActorError, get, inside(log, os._exit, 1))
        self.assertRaises(RayActorError, get, log.add.remote("late"))
        eventually(lambda: state_of(log._actor_id.hex())["state"] == "DEAD")

    def test_a_call_that_meets_a_crash_tells_whether_its_actor_is_restarted(self):
        def error_of_a_crash(log):
            with self.assertRaises(ActorDiedError) as caught:
                get(inside(log, os._exit, 1))
            return type(caught.exception)

        for lifetime in (None, "detached"):
            log = log_class(max_restarts=1, lifetime=lifetime).remote()
            self.assertIs(error_of_a_crash(log), ray.exceptions.ActorUnavailableError)
            self.assertIs(error_of_a_crash(log), ActorDiedError)
        self.assertIs(error_of_a_crash(log_class().remote()), ActorDiedError)

    def test_an_actor_whose_argument_has_met_a_crash_is_dead_for_good(self):
        lost = inside(log := log_class(max_restarts=1).remote(), os._exit, 1)
        model = ray.remote(type("Model", (), {"__init__": lambda _, weights: None})).remote(lost)
        with self.assertRaises(ActorDiedError) as caught:
            get(model.__ray_ready__.remote())
        self.assertNotIsInstance(caught.exception, ray.exceptions.ActorUnavailableError)
        self.assertTrue(get(log.__ray_ready__.remote()))

    def test_an_actor_whose_constructor_keeps_crashing_ends_with_its_last_handle(self):
        """TA-4"""

        @ray.remote(max_restarts=-1)
        class Model:
            def __init__(self, folder):
                crash_once(folder / "crashed")
                (folder / "restarted").touch()
                os._exit(1)

        model = Model.options(name="model").remote(self.folder)
        eventually((self.folder / "restarted").exists)
        self.assertIn("model", ray.util.list_named_actors())
        del model
        eventually(lambda: "model" not in ray.util.list_named_actors())

    def test_an_actor_serves_calls_after_a_crash_of_its_first_constructor(self):
        methods = {"__init__": lambda _, marker: crash_once(marker)}
        model = ray.remote(max_restarts=1)(type("Model", (), methods)).remote(self.folder / "crashed")
        self.assertTrue(get(model.__ray_ready__.remote()))

    def test_kill_can_allow_a_restart(self):
        log = log_class(max_restarts=1, max_task_retries=-1).remote()
        pid = get(inside(log, os.getpid))
        ray.kill(log, no_restart=False)
        eventually(lambda: get(inside(log, os.getpid)) != pid)

    def test_a_call_is_retried_after_a_crash_or_a_listed_exception(self):
        def fail_twice(log):
            log.lines.append("attempt")
            return 1 // (len(log.lines) > 2)

        log = log_class(max_restarts=1).remote()
        retried = log.__ray_call__.options(max_task_retries=2, retry_exceptions=[ZeroDivisionError])
        self.assertIsNone(get(retried.remote(lambda _, marker: crash_once(marker), self.folder / "crashed")))
        self.assertEqual(get(retried.remote(fail_twice)), 1)


class Utilities(WithNode):
    def test_a_pool_spreads_values_over_its_actors(self):
        def double(actor, n):
            return inside(actor, lambda: (2 * n, os.getpid()))

        pool = ActorPool([log_class().remote() for _ in range(2)])
        values, pids = zip(*pool.map(double, range(5)))
        self.assertEqual((values, len(set(pids))), ((0, 2, 4, 6, 8), 2))
        self.assertEqual(sorted(n for n, _ in pool.map_unordered(double, range(3))), [0, 2, 4])
        self.assertRaises(StopIteration, pool.get_next)
        spare = pool.pop_idle()
        pool.submit(lambda actor, gate: inside(actor, eventually, gate.exists), self.folder / "gate")
        pool.submit(double, 5)
        self.assertRaises(TimeoutError, pool.get_next, timeout=0)
        pool.push(spare)
        self.assertRaises(ValueError, pool.push, spare)
        self.assertEqual(pool.get_next_unordered()[0], 10)
        (self.folder / "gate").touch()
        self.assertEqual((pool.get_next(), pool.has_next(), pool.has_free()), (None, False, True))

    def test_a_bounded_queue_connects_tasks(self):
        queue = Queue(maxsize=2)
        self.assertRaises(Empty, queue.get, timeout=0.01)
        queue.put_nowait_batch([0, 1])
        self.assertRaises(Full, queue.put_nowait, 2)
        self.assertRaises(Empty, queue.get_nowait_batch, 3)
        self.assertEqual((len(queue), queue.full()), (2, True))
        ray.remote(lambda queue: [queue.put(n) for n in (2, 3, 4)]).remote(queue)
        self.assertEqual([queue.get() for _ in range(4)], [0, 1, 2, 3])
        self.assertEqual(asyncio.run(queue.get_async()), 4)
        actor = queue.actor
        queue.shutdown()
        self.assertRaises(RayActorError, get, actor.qsize.remote())
