"""Tasks and objects on one node."""

import asyncio
import contextlib
import io
import itertools
import os
import re
import resource
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest import mock

import mobula
import numpy as np

from support import WithNode, crash_once, eventually, get, has_ended


@mobula.task
def add(a, b=0):
    return a + b


@mobula.task
def call(function, *args):
    return function(*args)


@mobula.task
def hang(folder):
    try:
        (folder / "started").touch()
        eventually(lambda: False)
    finally:
        (folder / "ended").touch()


def abort():
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.abort()


class Refused(Exception):
    def __init__(self, code, *, reason):
        super().__init__(f"{code}: {reason}")
        self.code = code


class Tasks(WithNode):
    def test_references_stand_for_their_values(self):
        self.assertEqual(get(add.remote(add.remote(1, 2), b=mobula.put(4))), 7)
        self.assertEqual(get([add.remote(n) for n in range(2000)]), list(range(2000)))

    def test_a_name_that_gets_another_value_after_the_first_call_is_reported_once(self):
        source = """if True:
            factor, cache, table = [2], None, {}
            def helper(n):
                global cache
                cache = table
                return n * factor[0]
        """
        exec(source, script := {"__name__": "__main__"})
        task = mobula.task(eval("lambda n: helper(n)", script))
        with contextlib.redirect_stderr(io.StringIO()) as notes:
            self.assertEqual((get(task.remote(5)), task(5)), (10, 10))
            exec(f"\n{source}\ndel table", script)
            self.assertEqual((get(task.remote(5)), notes.getvalue()), (10, ""))
            for script["factor"] in [3], [4]:
                self.assertEqual(get(task.remote(5)), 10)
        self.assertEqual(notes.getvalue().count("`factor` has changed"), 1)

    def test_references_inside_values_stay_references(self):
        inner = mobula.put(3)
        same, new = get(call.remote(lambda refs: (refs[0], add.remote(get(refs[0]), 1)), [inner]))
        self.assertEqual((same, get(new)), (inner, 4))

    def test_more_tasks_than_cores_can_wait_for_others(self):
        @mobula.task
        def depth(n):
            return n and 1 + get(depth.remote(n - 1))

        self.assertEqual(get(depth.remote(4)), 4)

    def test_threads_and_event_loops_can_wait(self):
        async def gather():
            return await asyncio.gather(*map(add.remote, range(50)))

        with ThreadPoolExecutor(8) as threads:
            self.assertEqual(list(threads.map(lambda n: get(add.remote(n)), range(50))), list(range(50)))
        self.assertEqual(asyncio.run(gather()), list(range(50)))

    def test_short_tasks_overtake_a_long_one(self):
        get([call.remote(abs, n) for n in range(300)])
        slow = call.remote(eventually, (self.folder / "go").exists)
        quick = [call.remote(abs, n) for n in range(50)]
        self.assertEqual(mobula.wait([slow, *quick], count=50), (quick, [slow]))
        self.assertEqual(mobula.wait([slow], timeout=0), ([], [slow]))
        values = mobula.as_completed([slow, quick[7]])
        self.assertEqual(next(values), 7)
        (self.folder / "go").touch()
        self.assertEqual(list(values), [None])

    def test_a_long_wait_is_explained(self):
        ref = hang.remote(self.folder)
        self.addCleanup(eventually, (self.folder / "ended").exists)
        self.addCleanup(ref.cancel)
        eventually((self.folder / "started").exists)

        def is_explained():
            with contextlib.redirect_stderr(io.StringIO()) as text, self.assertRaises(TimeoutError):
                mobula.get(ref, timeout=0.1)
            return "hang: 1 running" in text.getvalue()

        with mock.patch("mobula._runtime.waiting.REPORT_INTERVAL_S", 0.01):
            eventually(is_explained)

    def test_a_call_behind_a_constructor_is_not_said_to_lack_room(self):
        @mobula.actor
        class Slow:
            def __init__(self):
                threading.Event().wait()

            def read(self): ...

        slow = Slow.remote()
        self.addCleanup(mobula.kill, slow)
        ref = slow.read.remote()

        def is_explained():
            with contextlib.redirect_stderr(io.StringIO()) as text, self.assertRaises(TimeoutError):
                mobula.get(ref, timeout=0.1)
            self.assertNotRegex(text.getvalue(), "Slow.read: 1 waiting for room")
            return "Slow.read: 1 " in text.getvalue()

        quickly = {"REPORT_INTERVAL_S": 0.01, "BLOCKED_ON_ACTOR_AFTER_S": 0}
        with mock.patch.multiple("mobula._runtime.waiting", **quickly):
            eventually(is_explained)

    def test_output_arrives_before_the_result_with_the_name_of_its_task(self):
        with contextlib.redirect_stdout(io.StringIO()) as text:
            get(call.options(name="greet").remote(lambda: print("grüß\ndich", end="")))
        self.assertRegex(text.getvalue(), r"^\[greet pid=\d+\] grüß\n\[greet pid=\d+\] dich\n$")

    def test_progress_bars_get_lines_of_their_own_while_there_are_several(self):
        @mobula.actor
        class Bar:
            def draw(self, text):
                print(text, end="")

        first, second = Bar.remote(), Bar.remote()
        steps = [(first, "a1\r"), (second, "b1\r"), (second, "b2\r"), (first, "a2\r"), (second, "\n")]
        with contextlib.redirect_stdout(io.StringIO()) as text:
            for bar, drawn in [*steps, (first, "a3\ra4\n")]:
                get(bar.draw.remote(drawn))
        shown = re.sub(r"\[.*?\] ", "", text.getvalue())
        # A slow machine shows the second state of a bar at once.
        self.assertIn(shown, ["a1\rb1\na2\nb2\na3\ra4\n", "a1\rb1\nb2\na2\n\na3\ra4\n"])

    def test_output_of_subprocesses_and_crashes_arrives_with_the_name_of_its_task(self):
        with contextlib.redirect_stderr(io.StringIO()) as text:
            get(call.options(name="shell").remote(os.system, "echo hello"))
            eventually(lambda: re.search(r"(?m)^\[shell pid=\d+\] hello$", text.getvalue()))
            crash = call.options(name="crash", once=True).remote(abort)
            self.assertRaisesRegex(mobula.WorkerCrashedError, "SIGABRT", get, crash)
        self.assertRegex(text.getvalue(), r"\[crash pid=\d+\] .* in abort")

    def test_an_endless_generator_is_a_stream_that_ends_with_its_reader(self):
        @mobula.task
        def count(start):
            yield os.getpid()
            yield from itertools.count(start)

        pid, *numbers = itertools.islice(count.remote(mobula.put(5)), 41)
        self.assertEqual(numbers, list(range(5, 45)))
        eventually(lambda: has_ended(pid))
        self.assertRaisesRegex(TypeError, "read a stream with `for`", mobula.get, count.remote(0))


class Failures(WithNode):
    def test_exceptions_keep_their_type_attributes_and_traceback(self):
        def refuse():
            raise Refused(7, reason="no")

        with self.assertRaisesRegex(Refused, "^7: no$") as caught:
            get(add.remote(call.remote(refuse)))
        self.assertEqual(caught.exception.code, 7)
        self.assertIn('raise Refused(7, reason="no")', str(caught.exception.__cause__))
        self.assertRaises(KeyError, get, call.remote({}.pop, "é" * 100_000))
        self.assertRaisesRegex(mobula.TaskError, "SystemExit: 3", get, call.remote(sys.exit, 3))

    def test_what_cannot_be_pickled_is_named_by_its_path(self):
        logger = SimpleNamespace(level=1, lock=threading.Lock())

        @mobula.task
        def train():
            return logger.level

        self.assertRaisesRegex(TypeError, "train → closure → logger → lock", train.remote)
        self.assertRaisesRegex(TypeError, "add → argument b → lock", add.remote, 1, b=logger)
        self.assertRaisesRegex(TypeError, "the result", get, call.remote(lambda: threading.Lock()))

    def test_a_crash_is_retried_unless_the_task_may_run_only_once(self):
        get(call.remote(crash_once, self.folder / "a"))
        once = call.options(once=True).remote(crash_once, self.folder / "b")
        self.assertRaisesRegex(mobula.WorkerCrashedError, "SIGKILL", get, once)

    def test_a_task_that_ends_three_processes_is_given_up_and_harms_no_other(self):
        refs = [call.remote(os._exit if n == 100 else abs, n) for n in range(200)]
        self.assertRaisesRegex(mobula.WorkerCrashedError, "(status: 100.*){3}", get, refs.pop(100))
        self.assertEqual(get(refs), [n for n in range(200) if n != 100])

    def test_a_task_that_is_killed_for_its_memory_gets_twice_as_much(self):
        def hold():
            data = b"x" * (100 << 20)
            eventually(lambda: not data)

        with self.assertRaisesRegex(mobula.WorkerCrashedError, "its 24 MiB.*its 48 MiB.*its 96 MiB"):
            get(call.options(memory="24MiB").remote(hold))

    def test_cancelling_a_task_interrupts_its_children(self):
        parent = call.remote(lambda folder: get(hang.remote(folder)), self.folder)
        eventually((self.folder / "started").exists)
        parent.cancel()
        self.assertRaises(mobula.TaskCancelledError, get, parent)
        eventually((self.folder / "ended").exists)

    def test_a_task_that_ignores_its_cancellation_is_killed(self):
        def ignore(folder):
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            (folder / str(os.getpid())).touch()
            threading.Event().wait()

        ref = call.remote(ignore, self.folder)
        eventually(lambda: os.listdir(self.folder))
        ref.cancel()
        eventually(lambda: has_ended(os.listdir(self.folder)[0]))

    def test_impossible_options_are_refused(self):
        self.assertRaises(mobula.UnschedulableError, get, add.options(cpus=3).remote(1))
        self.assertRaisesRegex(TypeError, "the options are cpus", add.options, num_cpus=1)
        self.assertRaisesRegex(ValueError, "not a size", add.options, memory="much")
        self.assertRaisesRegex(TypeError, "not int", mobula.get, 3)


class Objects(WithNode):
    def tearDown(self):
        eventually(lambda: mobula.status()["store"]["memory_bytes"] == 0)

    def test_large_arrays_are_read_in_place(self):
        array = np.arange(1 << 18).reshape(512, 512)
        self.assertFalse(get(call.remote(lambda a: a.flags.writeable, mobula.put(array))))
        ref = call.remote(lambda a: a[::2, ::2], array)
        first, second, copy = get(ref), get(ref), get(ref, copy=True)
        np.testing.assert_array_equal(first, array[::2, ::2])
        self.assertTrue(np.shares_memory(first, second) and first.flags.aligned)
        self.assertEqual((first.flags.writeable, copy.flags.writeable), (False, True))

    def test_a_view_outlives_its_reference_while_other_objects_go_to_disk(self):
        view = get(mobula.put(np.full(1 << 19, -1)))[10:]
        refs = [mobula.put(np.full(1 << 19, n)) for n in range(24)]
        self.assertGreater(mobula.status()["store"]["disk_bytes"], 0)
        self.assertEqual([get(ref).mean() for ref in refs], list(range(24)))
        self.assertTrue((view == -1).all())

    def test_an_array_may_change_as_soon_as_it_is_put_or_passed(self):
        for send in (mobula.put, add.remote):
            array = np.arange(1_000_003)
            ref = send(array[1:])
            array[::-1] = 0
            np.testing.assert_array_equal(get(ref), np.arange(1, 1_000_003))

    def test_a_value_beyond_the_store_is_refused_with_the_remedy(self):
        self.assertRaisesRegex(mobula.ObjectStoreError, "store_memory", mobula.put, np.zeros(9 << 20))
