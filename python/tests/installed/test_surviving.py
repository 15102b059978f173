"""Python actors outlive their processes, their nodes and their drivers."""

import itertools
import os
import random
import subprocess
import sys
import threading
from signal import SIGKILL, SIGTERM

import mobula
from mobula._runtime.driver import find_binary
from nodes import Nodes

from support import eventually, get

SOAK_KILLS = int(os.environ.get("MOBULA_SOAK_KILLS", "6"))
SOAK_KEYS = int(os.environ.get("MOBULA_SOAK_KEYS", "300"))
VERBS = "start,end,message,watch,locate,name,find,members,objects"


def log_class():
    """Returns a class that is pickled by value, because the nodes cannot import this module."""

    @mobula.actor(restarts=1000)
    class Log:
        def __init__(self, ballast=0):
            self.items, self.ballast = [], os.urandom(ballast)

        @mobula.stored
        def add(self, item):
            self.items.append(item)
            return len(self.items)

        def note(self, item):
            self.items.append(item)

        def read(self):
            return self.items

        def place(self):
            """The process and its node."""
            return os.getpid(), os.getppid()

        def run(self, function):
            return function(self)

    return Log


class Surviving(Nodes):
    def setUp(self):
        super().setUp()
        self.names = (f"node-{number}" for number in itertools.count())

    def grow_to(self, count):
        while len(self.nodes) < count:
            self.start(next(self.names))
        if mobula.is_initialized():
            eventually(lambda: len(mobula.status()["nodes"]) == count)

    def observe(self, *command):
        if not (self.folder / "observer.key").exists():
            self.admit("observer")
        flags = ["--key=observer.key", "--certificate=observer.cert", f"--address={self.addresses[0]}"]
        return subprocess.check_output([find_binary(), *command, *flags], cwd=self.folder, text=True)

    def submit(self, *arguments):
        if not (self.folder / "submitter.key").exists():
            self.admit("submitter")
        flags = ["--key=submitter.key", "--certificate=submitter.cert", f"--address={self.addresses[-1]}"]
        return self.command("submit", *flags, *arguments)

    def test_no_answered_call_is_lost_through_kills_and_drains(self):
        # PA-1, PA-2
        self.grow_to(3)
        self.join()
        log, refs, is_over = log_class().remote(), [], threading.Event()

        def write():
            while not is_over.is_set():
                refs.extend([log.add.remote(len(refs) + number) for number in range(8)])
                mobula.wait(refs[-4:-3])

        writer = threading.Thread(target=write)
        writer.start()
        faults = random.Random(39).sample(["process", "node", "drain"] * SOAK_KILLS, SOAK_KILLS)
        try:
            for fault in ["process", "node", "drain", *faults[3:]]:
                process, node = get(log.place.options(retries=9).remote())
                sent = len(refs)
                eventually(lambda sent=sent: len(refs) > sent + 8)
                if fault == "process":
                    down = mobula.monitor(log)
                    os.kill(process, SIGKILL)
                    get(down)
                else:
                    self.end(node, SIGKILL if fault == "node" else SIGTERM)
                    self.grow_to(3)
        finally:
            is_over.set()
            writer.join()
        answers = {}
        for number, ref in enumerate(refs):
            try:
                answers[number] = get(ref)
            except mobula.ActorDiedError:
                pass
        items = get(log.read.remote())
        self.assertEqual(items, sorted(set(items)))
        self.assertEqual([items[count - 1] for count in answers.values()], list(answers))
        self.assertGreater(len(answers), 8 * SOAK_KILLS)

    def test_a_drain_moves_an_actor_with_its_large_state_and_fails_no_call(self):
        # PA-3
        self.grow_to(2)
        self.join()
        log = log_class().options(restarts=0).remote(2 << 20)
        (_, node), ballast = get([log.place.remote(), log.run.remote(lambda self: self.ballast)])
        refs = [log.note.remote(number) for number in range(300)]
        refs.append(log.run.remote(lambda _: os.kill(node, SIGTERM)))
        while self.nodes[node].poll() is None:
            refs.append(log.note.remote(len(refs) - 1))
            mobula.wait(refs[-20:-19])
        get(refs)
        self.assertNotEqual(get(log.place.remote())[1], node)
        self.assertEqual(get(log.read.remote()), list(range(len(refs) - 1)))
        self.assertEqual(get(log.run.remote(lambda self: self.ballast)), ballast)

    def test_a_group_starts_again_as_a_whole_when_one_of_its_nodes_is_drained_or_dies(self):
        self.grow_to(3)
        self.join()
        logs = log_class().options(restarts=0, cpus=1).group(2, layout="strict_spread").remote()
        for count, signal in enumerate([SIGTERM, SIGKILL], 1):
            self.assertEqual(get(logs.add.remote(signal)), [count, count])
            before = get(logs.place.remote())
            down = mobula.monitor(logs[1])
            self.end(before[0][1], signal)
            get(down)
            after = get(logs.place.options(retries=3).remote())
            self.assertEqual([new[1] == old[1] for new, old in zip(after, before)], [False, True])
            self.assertNotEqual(after[1], before[1])
            self.grow_to(3)
        self.assertEqual(get(logs.read.remote()), [[SIGTERM, SIGKILL]] * 2)

    def test_a_detached_actor_outlives_its_driver_and_each_node_in_turn(self):
        # TN-1, TS-1
        self.grow_to(3)
        self.admit("creator")
        (self.folder / "prices.py").write_text("VAT = 19")
        source = f"""if True:
            import os, mobula, prices
            mobula.init({self.addresses[0]!r}, key_file="creator.key", certificate="creator.cert",
                        env=mobula.Env(variables={{"MODE": "fast"}}))

            @mobula.actor(name="till", detached=True)
            class Till:
                def __init__(self, ballast):
                    self.count, self.ballast = 0, ballast

                @mobula.stored
                def add(self):
                    self.count += 1
                    vat = mobula.get(mobula.task(lambda: prices.VAT).remote())
                    return self.count, vat, os.environ["MODE"], len(self.ballast)

            mobula.get(Till.remote(mobula.put(bytes(2 << 20))).add.remote())
            os.kill(os.getpid(), 9)
        """
        done = subprocess.run([sys.executable, "-c", source], cwd=self.folder, capture_output=True, text=True)
        self.assertEqual(done.returncode, -SIGKILL, done.stderr)
        (self.folder / "prices.py").unlink()
        self.join()
        till = mobula.lookup("till")
        self.assertEqual(get(till.add.remote()), (2, 19, "fast", 2 << 20))
        self.assertIn("till", self.observe("tree"))
        for count, node in enumerate(list(self.nodes), 3):
            self.end(node, SIGKILL)
            self.assertEqual(get(till.add.options(retries=1).remote()), (count, 19, "fast", 2 << 20))
            self.grow_to(3)
            eventually(lambda: "3 replicas" in self.observe("tree"))
        mobula.kill(till)
        self.assertRaises(LookupError, mobula.lookup, "till")
        self.assertRaises(mobula.ActorDiedError, get, till.add.remote())

    def test_a_detached_actor_keeps_its_files_while_it_waits_and_all_nodes_are_replaced(self):
        self.grow_to(2)
        self.start("gpu-1", arguments=("python", "--label=gpu"))
        self.join()
        log = log_class().options(name="log", detached=True, labels=["gpu"]).remote(2 << 20)
        self.assertEqual(get(log.add.remote("tea")), 1)
        self.end(get(log.place.remote())[1], SIGKILL)
        for node in list(self.nodes):
            self.grow_to(3)
            self.end(node, SIGTERM)
        self.start("gpu-2", arguments=("python", "--label=gpu"))
        self.assertEqual(get(log.add.options(retries=1).remote("milk")), 2)

    def test_a_detached_actor_continues_after_two_of_its_three_nodes_have_died_at_once(self):
        # LO-1
        self.grow_to(3)
        self.join()
        log = log_class().options(name="log", detached=True).remote(2 << 20)
        self.assertEqual(get(log.add.remote("tea")), 1)
        eventually(lambda: "3 replicas" in self.observe("tree"))
        for node in list(self.nodes)[1:]:
            os.kill(node, SIGKILL)
        for node in list(self.nodes)[1:]:
            self.end(node, SIGKILL)
        self.grow_to(3)
        eventually(lambda: "3 replicas" in self.observe("tree"))
        self.assertEqual(get(mobula.lookup("log").add.options(retries=1).remote("milk")), 2)

    def test_a_job_and_its_output_outlive_the_nodes_that_were_there_when_it_was_submitted(self):
        self.start("first", arguments=("node",))
        started, gate = self.folder / "started", self.folder / "gate"
        script = f"echo begin; touch {started}; until [ -e {gate} ]; do sleep 0.1; done; echo end"
        self.start("second", arguments=("node",))
        job = self.submit("--detach", "--label=second", "sh", "-c", script)
        eventually(started.exists)
        first, second = self.nodes
        self.end(first, SIGTERM)
        gate.touch()
        self.assertEqual(self.submit("--attach", job), "begin\nend")
        self.start("third", arguments=("node",))
        self.assertEqual(self.submit("--label=third", "echo", "joined"), "joined")
        self.end(second, SIGTERM)
        self.assertEqual(self.submit("--attach", job), "begin\nend")

    def test_the_retry_of_a_job_waits_for_the_replacement_of_its_only_suitable_node(self):
        self.start("first", arguments=("node",))
        self.start("gpu-1", arguments=("node", "--label=gpu"))
        started = self.folder / "started"
        script = f"if [ -e {started} ]; then echo again; else touch {started}; sleep 600; fi"
        job = self.submit("--detach", "--label=gpu", "--retries=1", "sh", "-c", script)
        eventually(started.exists)
        self.end(list(self.nodes)[1], SIGTERM)
        eventually(lambda: "retrying" in self.submit("--show", job))
        self.start("gpu-2", arguments=("node", "--label=gpu"))
        self.assertEqual(self.submit("--attach", job), "again")

    def test_the_name_of_a_detached_supervisor_is_taken_only_while_it_runs(self):
        # TN-2, TN-3
        self.grow_to(1)
        self.join()
        log = log_class()
        with self.assertRaisesRegex(ValueError, "negative"):
            mobula.supervise({"a": log.spec(), "b": log.spec(-1)}, name="shop", detached=True)
        with self.assertRaisesRegex(mobula.UnschedulableError, "`ObjectRef`"):
            log.options(name="shop", detached=True).remote([mobula.put(1)])
        first = mobula.supervise({"a": log.spec(), "b": log.spec()}, name="shop", detached=True)
        for options in ({}, {"detached": True}):
            self.assertRaisesRegex(ValueError, "is taken", log.options(name="shop", **options).remote)
        mobula.kill(mobula.lookup("shop/a"))
        self.assertEqual(get(mobula.lookup("shop/b").add.remote("tea")), 1)
        mobula.kill(mobula.lookup("shop"))
        second = mobula.supervise({"a": log.spec(), "b": log.spec()}, name="shop", detached=True)
        self.assertRaises(mobula.ActorDiedError, get, first["b"].add.remote("old"))
        mobula.kill(first)
        self.assertEqual(get(second["b"].add.remote("new")), 1)

    def test_keys_are_exact_after_the_death_of_a_node(self):
        self.grow_to(3)
        self.join()

        @mobula.actor
        class Cart:
            def __init__(self, key):
                self.items = [key]

            @mobula.stored
            def add(self, item):
                self.items.append(item)
                return self.items, os.getppid()

        keys = [str(number) for number in range(SOAK_KEYS)]
        eventually(lambda: len({get(Cart.keyed(f"probe {n}").add.remote(0))[1] for n in range(30)}) == 3)
        nodes = {node for _, node in get([Cart.keyed(key).add.remote("tea") for key in keys])}
        self.assertEqual(nodes, set(self.nodes))
        self.end(nodes.pop(), SIGKILL)
        eventually(lambda: len(mobula.status()["nodes"]) == 2)
        carts = [items for items, _ in get([Cart.keyed(key).add.remote("milk") for key in keys])]
        self.assertEqual(carts, [[key, "tea", "milk"] for key in keys])

    def test_an_answered_deletion_of_a_key_outlives_its_node(self):
        self.grow_to(3)
        self.join()

        @mobula.actor
        class Voucher:
            def __init__(self, key):
                self.cents = 0

            @mobula.stored
            def add(self, cents):
                self.cents += cents
                return self.cents, os.getppid()

            @mobula.stored
            def redeem(self):
                mobula.exit_actor()

        vouchers = [Voucher.keyed(str(number)) for number in range(30)]
        eventually(lambda: len({node for _, node in get([it.add.remote(500) for it in vouchers])}) == 3)
        get([voucher.redeem.remote() for voucher in vouchers])
        self.end(next(iter(self.nodes)), SIGKILL)
        eventually(lambda: len(mobula.status()["nodes"]) == 2)
        self.assertEqual(mobula.list_keys(Voucher), [])
        self.assertEqual([cents for cents, _ in get([it.add.remote(0) for it in vouchers])], [0] * 30)

    def test_keys_that_need_a_majority_are_not_served_by_the_last_of_three_nodes(self):
        for _ in range(3):
            self.start(next(self.names), arguments=("python", "--keys-need-majority"))
        self.join()

        @mobula.actor
        class Log:
            def __init__(self, key):
                self.items = []

            def add(self, item):
                self.items.append(item)
                return len(self.items)

        log = Log.keyed("anna")
        self.assertEqual(get(log.add.remote("tea")), 1)
        for pid in list(self.nodes)[1:]:
            self.end(pid, SIGKILL)
        eventually(lambda: len(mobula.status()["nodes"]) == 1)

        def is_refused():
            try:
                get(log.add.remote("milk"))
            except mobula.MobulaError as error:
                return "no majority" in str(error)
            return False

        # A running actor answers until its node has asked the others in vain.
        eventually(is_refused)

    def test_a_ledger_loses_nothing_through_joins_drains_a_deploy_and_a_rollback(self):
        def account_class(has_note):
            @mobula.actor(checkpoint=True)
            class Account:
                def __init__(self):
                    self.numbers = []
                    if has_note:
                        self.note = ""

                def book(self, number, seconds):
                    threading.Event().wait(seconds)
                    self.numbers.append(number)

                def read(self):
                    return self.numbers

            return Account

        self.grow_to(2)
        self.join()
        old, new, chance = account_class(False), account_class(True), random.Random(7)
        supervised, refs, count = old.remote(), [], 0
        for version, change in [(old, "join"), (new, "drain"), (new, "join"), (old, "drain")]:
            accounts = [supervised, *(version.keyed(str(key)) for key in range(8))]
            for account in accounts:
                # The first call is still running when its actor has to move.
                seconds = [chance.choice([0.5, 4]), *(chance.random() / 100 for _ in range(19))]
                refs += [account.book.remote(count + at, wait) for at, wait in enumerate(seconds)]
            count += 20
            if change == "join":
                self.grow_to(3)
            else:
                self.end(next(iter(self.nodes)), SIGTERM)
        get(refs)
        # In a shortened list, a call that was overtaken looks like one that was lost.
        self.maxDiff = None
        self.assertEqual(get([account.read.remote() for account in accounts]), [list(range(count))] * 9)

    def test_the_first_calls_of_a_script_keep_their_order_on_a_node_that_is_being_drained(self):
        self.grow_to(1)
        self.join()
        (node,), started, gate = self.nodes, self.folder / "started", self.folder / "gate"
        script = f"touch {started}; until [ -e {gate} ]; do sleep 0.1; done"
        # The drain waits for this task.
        task = mobula.task(lambda: os.system(script)).remote()
        self.addCleanup(gate.touch)
        eventually(started.exists)
        os.kill(node, SIGTERM)
        eventually(lambda: mobula.status()["nodes"][0]["draining"])

        @mobula.actor
        class Log:
            items = ()

            def note(self, item):
                self.items += (item,)
                return self.items

        log = Log.keyed("anna")
        refs = [log.note.remote(number) for number in range(20)]
        self.grow_to(2)
        self.assertEqual(get(refs), [tuple(range(count + 1)) for count in range(20)])
        gate.touch()
        self.assertEqual(get(task), 0)

    def test_the_classes_in_the_state_of_a_key_are_those_of_its_caller(self):
        self.grow_to(1)
        self.admit("script")
        source = f"""
            import dataclasses, enum, mobula
            mobula.init({self.addresses[0]!r}, key_file="script.key", certificate="script.cert")
            Size = enum.Enum("Size", "SMALL LARGE")

            @dataclasses.dataclass(frozen=True)
            class Item:
                size: Size

            @mobula.actor(keyspace="carts")
            class Cart:
                items = frozenset()

                def add(self, item):
                    self.items |= {{item}}
                    return len(self.items)

            print(mobula.get(Cart.keyed("anna").add.remote(Item(Size.LARGE))))
        """
        self.assertEqual([self.run_program(source).stdout for _ in range(2)], ["1\n", "1\n"])

    def test_keyed_and_detached_actors_need_the_right_to_send_code(self):
        # I-3
        self.grow_to(1)
        self.join("listed", f"--may={VERBS}")
        log = log_class()
        self.assertRaisesRegex(mobula.UnschedulableError, "--kinds code", get, log.keyed("a").read.remote())
        self.assertRaisesRegex(mobula.MobulaError, "--kinds code", log.options(detached=True).remote)
