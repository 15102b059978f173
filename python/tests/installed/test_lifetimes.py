"""When workers, actors, names and reservations begin and end."""

import os
import signal
import time

import mobula
from mobula._actors import resident
from mobula._actors.listing import list_actors
from mobula._runtime.driver import current
from mobula._runtime.reservations import reserve_for_process

from support import PATIENCE_S, Launched, TestCase, WithNode, crash_once, eventually, get, has_ended


@mobula.actor
class Rank:
    def __init__(self, folder=None, rank=0):
        if rank < 0:
            raise ValueError("no such rank")
        if folder is not None:
            (folder / str(rank)).touch()
            while len(os.listdir(folder)) < 2:
                time.sleep(0.01)
        self.me = resident.current().handle()

    def pid(self):
        return os.getpid()

    def itself(self):
        return self.me

    def step(self, folder):
        (folder / os.environ["RANK"]).touch()
        while os.environ["RANK"] == "0" or not (folder / "0").exists():
            time.sleep(0.01)
        os.kill(os.getpid(), signal.SIGSEGV)


@mobula.task
def wait_for(path):
    while not path.exists():
        time.sleep(0.01)
    return 0


def listed(name):
    return [actor for actor in list_actors() if actor["name"] == name]


class Workers(WithNode):
    def test_the_worker_of_a_task_with_a_gpu_is_replaced_after_an_exception(self):
        @mobula.task(gpus=2)
        def embed(token):
            if token == 2:
                raise RuntimeError(os.getpid())
            return os.getpid()

        refs = [embed.remote(token) for token in range(5)]
        with self.assertRaises(RuntimeError) as raised:
            get(refs[2])
        # Its memory on the GPU is free before the next task begins.
        self.assertNotIn(raised.exception.args[0], get(refs[3:]))
        self.assertTrue(has_ended(raised.exception.args[0]))

    def test_a_task_can_be_the_last_one_of_its_worker(self):
        last = mobula.task(lambda: current().retire() or os.getpid(), once=True)
        pids = get([last.remote() for _ in range(4)])
        self.assertEqual(len(set(pids)), 4)
        eventually(lambda: all(map(has_ended, pids)))

    def test_each_attempt_gets_the_arguments_as_they_were_submitted(self):
        def consume(rows, shared, marker):
            taken = [rows.pop(), shared.pop()]
            crash_once(marker)
            return taken + rows + shared

        class Consumer:
            def __init__(self, own):
                self.first = own.pop()

            def consume(self, *arguments):
                return self.first, consume(*arguments)

        rows, shared = [1, 2], mobula.put([3, 4])
        consumer = mobula.actor(Consumer, restarts=1, retries=1).remote([5, 6])
        refs = [mobula.task(consume).remote(rows, shared, self.folder / "task")]
        refs.append(consumer.consume.remote(rows, shared, self.folder / "call"))
        rows.clear()
        self.assertEqual(get(refs), [[2, 4, 1, 3], (6, [2, 4, 1, 3])])

    def test_a_forced_cancellation_does_not_interrupt_but_ends_the_process(self):
        @mobula.task
        def run(folder):
            try:
                (folder / "pid").symlink_to(str(os.getpid()))
                time.sleep(PATIENCE_S)
            finally:
                (folder / "interrupted").touch()

        ref = run.remote(self.folder)
        eventually((self.folder / "pid").is_symlink)
        ref._cancel(force=True)
        eventually(lambda: has_ended(os.readlink(self.folder / "pid")))
        self.assertRaises(mobula.TaskCancelledError, get, ref)
        self.assertFalse((self.folder / "interrupted").exists())

    def test_a_cancellation_can_spare_the_tasks_that_a_task_has_started(self):
        @mobula.task
        def parent(folder):
            child = wait_for.remote(folder / "go")
            mobula.task(lambda ref: (folder / "done").touch()).remote(child)
            try:
                (folder / "started").touch()
                mobula.get(child)
            finally:
                (folder / "interrupted").touch()

        ref = parent.remote(self.folder)
        eventually((self.folder / "started").exists)
        ref._cancel(recursive=False)
        eventually((self.folder / "interrupted").exists)
        (self.folder / "go").touch()
        eventually((self.folder / "done").exists)

    def test_a_reservation_can_end_with_the_process_that_has_made_it(self):
        @mobula.task
        def train(marker):
            pool = reserve_for_process([{"gpus": 2}])
            mobula.get(pool.ready())
            crash_once(marker)
            pool.release()

        get(train.remote(self.folder / "crashed"))

    def test_large_attributes_of_an_exception_arrive_or_say_why_not(self):
        @mobula.task
        def fail(size):
            error = KeyError("row")
            error.row, error.number = bytes(size), 7
            raise error

        with self.assertRaises(KeyError) as large:
            get(fail.remote(400_000))
        self.assertEqual(len(large.exception.row), 400_000)
        with self.assertRaises(KeyError) as huge:
            get(fail.remote(2_000_000))
        self.assertEqual(huge.exception.number, 7)
        self.assertRegex(huge.exception.row, "`row` was left out of the exception: 2000... bytes")


class Actors(WithNode):
    def test_detached_actors_that_are_not_awaited_can_meet_in_their_constructors(self):
        unawaited = Rank.options(detached=True, waits=False)
        first = unawaited.options(name="first").remote(self.folder, 0)
        self.assertEqual(mobula.lookup("first"), first)
        self.assertRaisesRegex(ValueError, "is taken", unawaited.options(name="first").remote)
        second = unawaited.remote(self.folder, 1)
        pids = get([first.pid.remote(), second.pid.remote()])
        self.assertEqual(get(mobula.lookup("first").itself.remote()), first)
        self.assertEqual([(it["pid"], it["detached"]) for it in listed("first")], [(pids[0], True)])
        mobula.kill([first, second])
        self.assertRaisesRegex(ValueError, "no such rank", get, unawaited.remote(rank=-1).pid.remote())

    def test_a_detached_actor_can_be_passed_on_while_it_waits_for_its_arguments(self):
        rank = wait_for.remote(self.folder / "go")
        late = Rank.options(detached=True, waits=False).remote(rank=rank)
        self.addCleanup(mobula.kill, late)

        @mobula.task
        def call(actor, path):
            answer = actor.pid.remote()
            mobula.wait([answer], timeout=0.2)
            path.touch()
            return mobula.get(answer)

        self.assertEqual(get(call.remote(late, self.folder / "go")), get(late.pid.remote()))

    def test_a_detached_actor_that_waits_for_room_can_be_killed(self):
        unawaited = Rank.options(name="huge", detached=True, waits=False, lenient=True)
        huge = unawaited.options(cpus=100).remote()
        self.assertEqual([it["state"] for it in listed("huge")], ["pending"])
        answer = huge.pid.remote()
        mobula.kill(huge)
        self.assertRaises(mobula.ActorDiedError, get, answer)
        small = unawaited.remote()
        get(small.pid.remote())
        mobula.kill(small)

    def test_neither_a_weak_name_nor_its_own_handle_keeps_an_actor_alive(self):
        named = Rank.options(name="learner", weak_name=True)
        learner = named.remote()
        pid, weak, found = *get([learner.pid.remote(), learner.itself.remote()]), mobula.lookup("learner")
        facts = {"key": learner._mobula_actor.key.hex(), "class": "Rank", "name": "learner", "pid": pid}
        place = {"node": mobula.status()["node"], "state": "alive", "detached": False}
        self.assertEqual(listed("learner"), [{**facts, **place}])
        self.assertEqual(get([found.pid.remote(), weak.pid.remote()]), [pid, pid])
        del learner
        eventually(lambda: has_ended(pid))
        self.assertRaisesRegex(mobula.ActorDiedError, "last handle", get, weak.pid.remote())
        self.assertRaises(LookupError, mobula.lookup, "learner")
        self.assertNotEqual(get(named.remote().pid.remote()), pid)

    def test_the_error_of_a_group_names_the_member_that_has_crashed(self):
        for restarts in 0, 1:
            folder = self.folder / str(restarts)
            folder.mkdir()
            group = Rank.options(restarts=restarts).group(2).remote()
            with self.assertRaisesRegex(mobula.ActorDiedError, "rank 1 has crashed: .*SIGSEGV"):
                get(group.step.remote(folder))


class Nodes(TestCase):
    def test_a_node_without_cores_runs_what_needs_none_and_accepts_another_driver(self):
        mobula.init(cpus=0)
        self.addCleanup(mobula.shutdown)
        pid = get(Rank.options(name="rank").remote().pid.remote())
        self.assertRaisesRegex(mobula.UnschedulableError, "needs 1 CPU, has 0", get, wait_for.remote(None))
        other = self.run_program(f"""
            import mobula
            mobula.init("socket:mobula-{mobula.status()["node"]}")
            print(mobula.get(mobula.lookup("rank").pid.remote()))
        """)
        self.assertEqual(other.stdout, f"{pid}\n", other.stderr)

    def test_a_detached_actor_that_is_not_awaited_starts_after_its_driver_has_ended(self):
        cluster = Launched(self.folder, self.addCleanup, "--cpus=1", nodes=1)
        cluster.python("""
            import mobula

            @mobula.actor(cpus=1, detached=True, waits=False)
            class Till:
                def total(self):
                    return 7

            mobula.get(Till.options(name="first").remote().total.remote())
            Till.options(name="second").remote()
        """)
        output, _ = cluster.python("""
            import mobula
            from mobula._actors.listing import list_actors

            print([(actor["name"], actor["state"]) for actor in list_actors()])
            mobula.kill(mobula.lookup("first"))
            print(mobula.get(mobula.lookup("second").total.remote()))
        """)
        self.assertEqual(output, "[('first', 'alive')]\n7\n")

    def test_a_drain_warns_a_process_and_waits_for_it(self):
        cluster = Launched(self.folder, self.addCleanup, "--cpus=1", "--drain-timeout=1000", nodes=1)
        output, _ = cluster.python(f"""
            import os, queue, signal, time, mobula
            from mobula._runtime.draining import DrainNotice

            @mobula.actor
            class Agent:
                def __init__(self):
                    self.warnings = queue.Queue()
                    self.notice = DrainNotice(self.warnings.put)
                def drain(self):
                    mobula.status()
                    os.kill({cluster.pid("node-1")}, signal.SIGTERM)
                    return self.warnings.get()
                def save(self):
                    time.sleep(0.5)
                    return bytes(1 << 20)

            agent = Agent.remote()
            print(800 < mobula.get(agent.drain.remote()) <= 1000, len(mobula.get(agent.save.remote())))
        """)
        self.assertEqual(output, f"True {1 << 20}\n")
        eventually(lambda: "drained the node" in cluster.log.read_text())
