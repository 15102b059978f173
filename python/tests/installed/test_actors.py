"""Actors on one node."""

import asyncio
import io
import os
import threading
from contextlib import redirect_stderr

import mobula

from support import PATIENCE_S, WithNode, crash_once, eventually, get, has_ended


@mobula.actor
class Counter:
    def __init__(self, n=0):
        self.n = int(n)

    def add(self, n):
        self.n += n
        return self.n

    def call(self, function, *args):
        return function(*args)

    def inverses(self):
        yield from (1 / n for n in range(self.n, -1, -1))


class Actors(WithNode):
    def test_a_task_can_define_an_actor_with_the_imported_decorator(self):
        from mobula import actor

        def define():
            return get(actor(type("Seven", (), {"read": lambda _: 7})).remote().read.remote())

        self.assertEqual(get(mobula.task(define).remote()), 7)

    def test_calls_keep_their_order_even_if_one_waits_for_its_argument(self):
        # TO-1
        counter = Counter.remote()
        first = counter.add.remote(mobula.task(abs).remote(1))
        self.assertEqual(get([first, *(counter.add.remote(1) for _ in range(1999))]), list(range(1, 2001)))

    def test_an_actor_ends_with_its_last_handle_in_any_process(self):
        counter = get(mobula.task(lambda: Counter.remote(5)).remote())
        self.assertEqual(get(mobula.task(lambda c: get(c.add.remote(1))).remote(counter)), 6)
        pid = counter.call.remote(os.getpid)
        del counter
        eventually(lambda: has_ended(get(pid)))

    def test_a_call_keeps_its_actor_alive_only_while_somebody_waits_for_it(self):
        # TO-5
        def start_two(gate):
            abandoned, awaited = Counter.remote(), Counter.remote()
            pid = get(abandoned.call.remote(os.getpid))
            abandoned.call.remote(lambda: threading.Event().wait())
            return pid, awaited.call.remote(lambda: eventually(gate.exists) or "answered")

        creator = Counter.remote()
        pid, answer = get(creator.call.remote(start_two, self.folder / "gate"))
        mobula.kill(creator)
        eventually(lambda: has_ended(pid))
        (self.folder / "gate").touch()
        self.assertEqual(get(answer), "answered")

    def test_the_calls_of_an_actor_that_ends_in_order_are_finished(self):
        # TO-5
        def write(folder, number):
            eventually((folder / "gate").exists)
            with open(folder / "written", "a") as file:
                file.write(str(number))

        def send(folder):
            helper = Counter.remote()
            pid = get(helper.call.remote(os.getpid))
            for number in range(3):
                helper.call.remote(write, folder, number)
            return os.getpid(), pid

        for way in "handle", "exit":
            (folder := self.folder / way).mkdir()
            sender = Counter.remote()
            pid, helper_pid = get(sender.call.remote(send, folder))
            if way == "exit":
                sender.call.remote(mobula.exit_actor)
            else:
                del sender
            eventually(lambda pid=pid: has_ended(pid))
            (folder / "gate").touch()
            eventually(lambda pid=helper_pid: has_ended(pid))
            self.assertEqual((folder / "written").read_text(), "012")

    def test_calls_that_end_with_a_killed_sender_are_reported(self):
        # TO-5
        def send():
            helper = Counter.remote()
            get(helper.add.remote(0))
            for _ in range(3):
                helper.call.remote(lambda: threading.Event().wait())

        sender = Counter.remote()
        get(sender.call.remote(send))
        with redirect_stderr(io.StringIO()) as errors:
            mobula.kill(sender)
            eventually(lambda: "3 calls, the first of Counter.call, were dropped" in errors.getvalue())

    def test_the_driver_is_told_of_an_actor_that_only_the_calls_of_an_ended_sender_keep(self):
        # TO-5
        def send(actor, folder):
            actor.call.remote(eventually, (folder / "gate").exists)
            return os.getpid()

        def create_and_send(folder):
            return send(helper_class.remote(), folder)

        helper_class = mobula.actor(type("Helper", (), {"call": lambda _, function, *args: function(*args)}))
        held = Counter.remote()
        with redirect_stderr(io.StringIO()) as errors:
            pid = get(Counter.remote().call.remote(send, held, self.folder))
            eventually(lambda: has_ended(pid))
            get(Counter.remote().call.remote(create_and_send, self.folder))
            eventually(lambda: "an actor Helper stays alive" in errors.getvalue())
            (self.folder / "gate").touch()
        self.assertRegex(errors.getvalue(), r"\Amobula: an actor Helper .* `mobula.kill` .*\n\Z")

    def test_calls_that_their_living_sender_cuts_short_are_not_reported(self):
        # TO-5
        with redirect_stderr(io.StringIO()) as errors:
            for _ in range(5):
                actor = Counter.remote()
                pid = get(actor.call.remote(os.getpid))
                actor.add.remote(1)
                actor.add.remote(1)
                mobula.kill(actor)
                del actor
                eventually(lambda pid=pid: has_ended(pid))
        self.assertEqual(errors.getvalue(), "")

    def test_the_death_of_a_caller_ends_a_chain_of_endless_calls(self):
        # TO-5
        def descend(depth, file):
            if depth > 0:
                get(Counter.remote().call.remote(descend, depth - 1, file))
            file.write_text(str(os.getpid()))
            threading.Event().wait()

        first, file = Counter.remote(), self.folder / "pid"
        first.call.remote(descend, 2, file)
        eventually(lambda: file.exists() and file.read_text())
        mobula.kill(first)
        eventually(lambda: has_ended(int(file.read_text())))

    def test_the_call_of_a_task_is_finished_after_its_worker_has_been_retired(self):
        # TO-5
        def wait_and_answer(folder):
            eventually((folder / "gate").exists)
            (folder / "answer").touch()

        @mobula.task(gpus=1)
        def send(folder):
            counter = Counter.remote()
            pid = get(counter.call.remote(os.getpid))
            counter.call.remote(wait_and_answer, folder)
            return os.getpid(), pid

        worker, actor = get(send.remote(self.folder))
        eventually(lambda: has_ended(worker))
        (self.folder / "gate").touch()
        eventually(lambda: has_ended(actor))
        self.assertTrue((self.folder / "answer").exists())

    def test_a_crash_fails_one_call_and_the_others_reach_the_restarted_actor(self):
        # TO-3
        counter = Counter.options(restarts=1).remote(10)
        counter.add.remote(5)
        crash, later = counter.call.remote(os._exit, 3), [counter.add.remote(1) for _ in range(50)]
        self.assertRaisesRegex(mobula.ActorDiedError, "status: 3", get, crash)
        self.assertEqual(get(later), list(range(11, 61)))
        counter.call.remote(os._exit, 4)
        self.assertRaisesRegex(mobula.ActorDiedError, "no restarts left", get, counter.add.remote(1))

    def test_calls_are_retried_on_request(self):
        # TO-3
        get(Counter.options(restarts=1, retries=1).remote().call.remote(crash_once, self.folder / "a"))

    def test_exceptions_reach_the_caller_and_leave_the_actor_alive(self):
        self.assertRaises(ValueError, get, Counter.remote("x").add.remote(1))
        counter = Counter.remote(2)
        stream = counter.inverses.remote()
        self.assertEqual([next(stream), next(stream)], [0.5, 1])
        self.assertRaises(ZeroDivisionError, next, stream)
        self.assertEqual((list(stream), get(counter.add.remote(1))), ([], 3))

    def test_a_name_keeps_its_actor_until_it_is_killed(self):
        named = Counter.options(name="zähler")
        named.remote(1)
        self.assertRaisesRegex(ValueError, "is taken", named.remote)
        found = mobula.lookup("zähler")
        self.assertEqual(get(found.add.remote(1)), 2)
        mobula.kill(found)
        self.assertRaises(mobula.ActorDiedError, get, found.add.remote(1))
        self.assertRaises(LookupError, mobula.lookup, "zähler")
        self.assertEqual(get(named.remote(7).add.remote(1)), 8)

    def test_async_methods_run_at_the_same_time(self):
        @mobula.actor
        class Mailbox:
            def __init__(self):
                self.queue = asyncio.Queue()

            def put(self, item):
                self.queue.put_nowait(item)

            async def items(self):
                while item := await self.queue.get():
                    yield item

        async def read(mailbox):
            mailbox.put.remote(3)
            return [(n, await mailbox.put.remote(n - 1))[0] async for n in mailbox.items.remote()]

        self.assertEqual(asyncio.run(asyncio.wait_for(read(Mailbox.remote()), PATIENCE_S)), [3, 2, 1])

    def test_plain_methods_run_on_threads_on_request(self):
        barrier = mobula.actor(threading.Barrier, concurrency=3).remote(3)
        self.assertCountEqual(get([barrier.wait.remote() for _ in range(3)]), range(3))

    def test_each_actor_sees_its_own_gpu(self):
        if "CUDA_VISIBLE_DEVICES" in os.environ:
            self.skipTest("the environment renames the GPUs")
        actors = [Counter.options(gpus=1).remote() for _ in range(2)]
        self.assertCountEqual(get([a.call.remote(os.getenv, "CUDA_VISIBLE_DEVICES") for a in actors]), "01")
