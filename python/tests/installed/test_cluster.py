"""A driver joins nodes that cannot import its modules."""

import asyncio
import json
import os
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path
from unittest import mock

import mobula
import numpy as np
from mobula._runtime.driver import current
from nodes import Nodes

from support import PATIENCE_S, eventually, get, has_ended

SOAK_TASKS = int(os.environ.get("MOBULA_SOAK_TASKS", "1000"))
SOAK_BATCHES = 10
KILL_INTERVAL_S = 1
VERBS = "start,end,message,watch,locate,name,find,members,objects"


class Cluster(Nodes):
    def test_a_second_program_with_the_same_key_is_refused_until_the_first_has_ended(self):
        self.start("a")
        self.join("me")
        address = self.addresses[0]
        source = f"import mobula; mobula.init({address!r}, key_file='me.key', certificate='me.cert')"
        self.assertIn("another program is using the key", self.run_program(source).stderr)
        self.assertEqual(get(mobula.task(abs).remote(-1)), 1)
        mobula.shutdown()
        self.assertEqual(self.run_program(source).returncode, 0)

    def test_modules_are_sent_along_and_workers_end_with_their_driver(self):
        (self.folder / "shop").mkdir()
        (self.folder / "shop/prices.py").write_text("VAT = 19")
        vat = mobula.task(lambda: (__import__("shop.prices").prices.VAT, os.getpid()), name="vat")
        self.start("a")
        self.start("b")
        self.join("without")
        self.assertRaises(ModuleNotFoundError, get, vat.remote())
        self.join("with", code=self.folder, listen="127.0.0.1:0")
        shutil.rmtree(self.folder / "shop")
        rates, pids = zip(*get([vat.options(labels=label).remote() for label in "ab"]))
        self.assertEqual(rates, (19, 19))
        self.admit("observer")
        keys = "--key=observer.key", "--certificate=observer.cert"
        tasks = ["tasks", f"--address={self.addresses[0]}", *keys]
        eventually(lambda: "vat" in self.command(*tasks))
        nodes = json.loads(self.command(*tasks, "--json", "--timeout=60"))["nodes"]
        self.assertEqual([(t["name"], t["done"]) for node in nodes for t in node["tasks"]], [("vat", 2)])
        mobula.shutdown()
        eventually(lambda: all(map(has_ended, pids)))

    def test_sending_code_is_a_right_of_its_own(self):
        self.start("a")
        self.join("listed", f"--may={VERBS}")
        self.assertRaisesRegex(mobula.UnschedulableError, 'kind "code"', get, mobula.task(abs).remote(-1))
        self.join("permitted", f"--may={VERBS}", "--kinds=code")
        self.assertEqual(get(mobula.task(abs).remote(-1)), 1)

    def test_a_named_actor_needs_the_right_to_send_code_on_both_sides(self):
        self.start("a")
        for owner, caller, works in [
            ("code", "code", True),
            ("code", "other", False),
            ("other", "code", False),
        ]:
            name = f"{owner}-{caller}"
            self.join(
                name, f"--may={VERBS}", f"--kinds={owner}", cpus=1, resources={"own": 1}, listen="127.0.0.1:0"
            )
            get(mobula.actor(list, name=name, resources={"own": 1}).remote([7]).copy.remote())
            self.admit(f"{name}2", f"--may={VERBS}", f"--kinds={caller}")
            done = self.run_program(f"""
                import contextlib, mobula
                mobula.init("{self.addresses[0]}", key_file="{name}2.key", certificate="{name}2.cert")
                while True:
                    with contextlib.suppress(LookupError):
                        exit(mobula.get(mobula.lookup("{name}").pop.remote()))
            """)
            self.assertEqual(
                (done.returncode == 7, "--kinds code" in done.stderr), (works, not works), done.stderr
            )

    def test_a_terminated_node_finishes_its_running_task(self):
        self.start("a")
        self.join()
        (node,) = self.nodes.values()

        @mobula.task(once=True)
        def outlast():
            os.kill(os.getppid(), signal.SIGTERM)
            while not mobula.status()["nodes"][0]["draining"]:
                time.sleep(0.01)
            return "finished"

        self.assertEqual((get(outlast.remote()), node.wait(PATIENCE_S)), ("finished", 0))

    def test_a_gang_continues_with_fewer_workers_after_its_node_is_killed(self):
        self.start("a")
        self.start("b")
        self.join()

        def train(me):
            if me.restarts:
                return me.size
            if me.rank == 0:
                node = Path(f"/proc/{os.getppid()}/stat").read_text().rpartition(")")[2].split()[1]
                os.kill(int(node), signal.SIGKILL)
            signal.pause()

        self.assertEqual(mobula.train.run(train, workers=(2, 4)).values, [2, 2])

    def test_an_interpreter_that_does_not_start_fails_the_task(self):
        self.start("a", interpreter="false")
        self.start("b", interpreter="missing")
        self.join()
        for label, text in [("a", "import `mobula`"), ("b", "cannot start missing")]:
            self.assertRaisesRegex(mobula.MobulaError, text, get, mobula.task(abs, labels=label).remote(1))

    def test_different_versions_are_both_named(self):
        self.start("a")
        with mock.patch("mobula._runtime.environment.python_version", lambda: "2.7"):
            self.join("old")
        self.assertRaisesRegex(mobula.VersionError, r"Python 2\.7.*has 3\.", get, mobula.task(abs).remote(1))
        self.join("new")
        with mock.patch("numpy.__version__", "0.1"):
            ref = mobula.task(lambda: np.ones(1)).remote()
        self.assertRaisesRegex(mobula.VersionError, f"numpy 0.1.*has {np.__version__}", get, ref)

    def test_handles_and_values_work_between_nodes(self):
        self.start("a")
        self.start("b")
        self.join()
        log = mobula.actor(list, labels=["a"], name="log").remote()

        @mobula.task(labels=["b"])
        def fill(refs, *blocks):
            found = mobula.lookup("log")
            mobula.get([found.append.remote(n) for n in range(mobula.get(refs[0]))])
            return sum(map(len, blocks))

        blocks = [mobula.put(bytes(60_000)) for _ in range(30)]
        self.assertEqual(get(fill.remote([mobula.put(500)], *blocks)), 1_800_000)
        self.assertEqual(get(log.copy.remote()), list(range(500)))

    def test_results_and_actors_come_back_after_their_node_is_killed(self):
        self.start("a")
        self.join()

        class Log(list):
            def repeated(self, count):
                return self * count

        log = mobula.actor(Log, restarts=1, retries=3).remote([1])
        array = mobula.task(lambda a: a + 1).remote(mobula.task(np.ones).remote(100_000))
        large, once = log.repeated.remote(100_000), log.repeated.options(retries=0).remote(100_000)
        mobula.wait([array, large, once, log.append.remote(2)], count=4)
        self.start("b")
        eventually(lambda: len(mobula.status()["nodes"]) == 2)
        next(iter(self.nodes.values())).kill()
        self.assertEqual((get(array).sum(), get(log.copy.remote())), (200_000, [1]))
        # TO-6: this call waits for the lost result of an earlier one.
        get(log.extend.remote(large))
        self.assertEqual(get(log.count.remote(1)), 100_001)
        self.assertRaises(mobula.ObjectLostError, get, once)

    def test_no_call_overtakes_one_whose_argument_is_computed_again(self):
        # PA-1, TO-2
        self.start("a")
        self.start("b")
        self.join()

        class Log:
            def __init__(self):
                self.items = []

            def add(self, item):
                self.items = [*self.items, len(item)]
                return self.items

        class Awaited(Log):
            async def until(self, count):
                while len(self.items) < count:
                    await asyncio.sleep(0.01)

        logs = [mobula.actor(it, labels=["b"]).remote() for it in (Log, Awaited)]
        get([log.add.remote("") for log in logs])
        nodes = {node["labels"][0]: node["id"] for node in mobula.status()["nodes"]}
        large = mobula.task(lambda: bytes(100_000), prefer_node=nodes["a"])
        lost = [large.remote() for _ in range(3)]
        get(mobula.task(lambda *blocks: None, labels=["a"]).remote(*lost))
        self.end(next(iter(self.nodes)), signal.SIGKILL)
        eventually(lambda: len(mobula.status()["nodes"]) == 1)
        waiting = logs[1].until.remote(4)
        logs.append(mobula.actor(Log).keyed("new"))
        refs = [[log.add.remote(item) for item in (block, "x", "xx")] for log, block in zip(logs, lost)]
        self.assertEqual([get(it)[-1][-3:] for it in refs], [[100_000, 1, 2]] * 3)
        get(waiting)

    def test_the_calls_that_an_actor_has_sent_outlast_the_drain_of_its_node(self):
        """TO-5"""

        @mobula.actor
        class Clerk:
            def __init__(self):
                self.written = []

            def write(self, folder, number):
                (folder / "begun").touch()
                while not (folder / "gate").exists():
                    time.sleep(0.01)
                self.written.append(number)

            def read(self):
                return self.written

            def send(self, other, folder):
                for number in range(3):
                    other.write.remote(folder, number)

        self.start("a")
        self.start("b")
        self.join()
        writer, sender = Clerk.options(labels="a").remote(), Clerk.options(labels="b", restarts=1).remote()
        get(sender.send.remote(writer, self.folder))
        eventually((self.folder / "begun").exists)
        self.start("c", arguments=("python", "--label=b"))
        eventually(lambda: len(mobula.status()["nodes"]) == 3)
        self.end(list(self.nodes)[1], signal.SIGTERM)
        (self.folder / "gate").touch()
        self.assertEqual(get(writer.read.remote()), [0, 1, 2])

    def test_all_results_are_right_while_workers_and_a_node_are_killed(self):
        self.start("a")
        self.start("b")
        self.join()
        killer, memory = Killer(), []
        survivors = [os.getpid(), current().node.pid, next(iter(self.nodes))]

        @mobula.task(retries=10)
        def square(n):
            time.sleep(0.002)
            return n * n, os.getpid()

        for batch in range(SOAK_BATCHES):
            for n, ref in [(n, square.remote(n)) for n in range(batch, SOAK_TASKS, SOAK_BATCHES)]:
                result, pid = get(ref)
                self.assertEqual(result, n * n)
                killer.observe(pid)
                if n == SOAK_BATCHES // 2:
                    self.nodes.popitem()[1].kill()
            memory.append([resident_mib(pid) for pid in survivors])
        print(f"{len(killer.killed)} workers killed; MiB of the driver and two nodes: {memory}")
        self.assertLess(sum(memory[-1]), 1.25 * sum(memory[2]))
        eventually(lambda: [node["free_cpus"] for node in mobula.status()["nodes"]] == [2])
        mobula.shutdown()
        eventually(lambda: all(map(has_ended, killer.seen)))


class Killer:
    """Kills one worker each second."""

    def __init__(self):
        self.seen, self.killed, self.due = set(), set(), 0

    def observe(self, pid):
        self.seen.add(pid)
        if time.monotonic() >= self.due and pid not in self.killed:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
                self.killed.add(pid)
                self.due = time.monotonic() + KILL_INTERVAL_S


def resident_mib(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20
