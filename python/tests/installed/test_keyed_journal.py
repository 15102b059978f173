"""Keyed actors keep their state in a journal, switch to it while they run, and take calls once."""

import asyncio
import itertools
import os
import pickle
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import make_dataclass
from functools import partial
from signal import SIGKILL, SIGTERM
from threading import Event

import mobula
import postgres
from mobula._runtime.driver import find_binary
from mobula._runtime.options import Options
from nodes import Nodes

from support import PATIENCE_S, TestCase, eventually, get

IN_MEMORY, IN_JOURNAL = "mobula.code.keyed", "mobula.code.keyed-journal"
# Each run has classes of its own.
PAYMENT = """
import dataclasses, enum, os, mobula

if os.environ["HAS_CLASSES"]:
    class Status(enum.Enum):
        PAID = 1

    @dataclasses.dataclass
    class Receipt:
        status: Status

@mobula.actor(journal=True)
class Wallet:
    def pay(self):
        return Receipt(Status.PAID)

    def ask(self, other):
        return is_paid(other)

def is_paid(wallet):
    return wallet.pay.call_once("payment") == Receipt(Status.PAID)

mobula.init(journal=os.environ["JOURNAL"], cpus=1)
anna = Wallet.keyed("anna")
if os.environ["HAS_CLASSES"]:
    calls = [mobula.task(is_paid).remote(anna), Wallet.keyed("bo").ask.remote(anna)]
    print(is_paid(anna), *mobula.get(calls))
else:
    print(anna.pay.call_once("payment").status.name)
"""

NAMESAKES = """
import dataclasses, enum, os, mobula

class Status(enum.Enum):
    PAID = 1

@dataclasses.dataclass
class Item:
    name: str

class Order:
    class Status(enum.Enum):
        OPEN = 1

    @dataclasses.dataclass
    class Item:
        count: int

@mobula.actor(journal=True)
class Shop:
    def order(self):
        return Status.PAID, Order.Status.OPEN, Order.Item(3)

mobula.init(journal=os.environ["JOURNAL"], cpus=1)
paid, opened, item = Shop.keyed("anna").order.call_once("order")
print(paid is Status.PAID, opened is Order.Status.OPEN, isinstance(item, Item), item.count)
"""


def cart_class():
    """Returns a class that is pickled by value, because the nodes cannot import this module."""

    @mobula.actor(name="Cart")
    class Cart:
        def __init__(self):
            self.items = []

        @mobula.stored
        def add(self, item):
            self.items.append(item)
            return len(self.items)

        def note(self, item):
            self.items.append(item)
            return len(self.items)

        def read(self):
            return self.items

        def close(self):
            mobula.exit_actor()

        def die_once(self, marker):
            """Kills the node of the key in the first attempt."""
            if not marker.exists():
                marker.touch()
                os.kill(os.getppid(), SIGKILL)
                time.sleep(PATIENCE_S)
            return self.note("again")

        def run(self, function):
            self.items.append("ran")
            return function()

    return Cart


Cart = cart_class()
Lasting = Cart.options(journal=True)


def items(cls, key):
    return get(cls.keyed(key).read.remote())


def until_exists(began, path):
    """Returns a function that makes the file `began`, and then waits for the other one."""

    def wait():
        began.touch()
        while not path.exists():
            time.sleep(0.1)

    return wait


class OnOneNode(TestCase):
    def setUp(self):
        super().setUp()
        self.addCleanup(mobula.shutdown)
        self.journal = self.folder / "carts.db"
        self.restart()

    def restart(self):
        mobula.shutdown()
        mobula.init(journal=self.journal, cpus=1)

    def test_only_the_class_with_the_option_survives_a_restart(self):
        other = Cart.options(name="Other")
        get([cls.keyed(key).add.remote("tea") for cls in (Lasting, other) for key in ("anna", "bo")])
        get(Lasting.keyed("bo").close.remote())
        self.restart()
        self.assertEqual((mobula.list_keys(Lasting), mobula.list_keys(other)), (["anna"], []))
        self.assertEqual(get(mobula.state_of(Lasting.keyed("anna"))), {"items": ["tea"]})
        self.assertEqual((items(Lasting, "bo"), items(other, "anna")), ([], []))

    def test_changes_that_were_not_stored_survive_the_end_of_the_program(self):
        get(Lasting.keyed("anna").note.remote("tea"))
        self.restart()
        self.assertEqual(items(Lasting, "anna"), ["tea"])

    def test_callers_without_the_option_are_served_in_order_from_the_journal(self):
        """PJ-1."""
        get(Lasting.keyed("anna").add.remote("tea"))
        self.restart()
        self.assertEqual(mobula.list_keys(Cart), ["anna"])
        self.assertEqual(get([Cart.keyed("anna").add.remote(it) for it in range(200)]), list(range(2, 202)))
        self.assertEqual(items(Lasting, "anna"), ["tea", *range(200)])

    def test_keys_that_are_not_called_again_move_with_their_answers(self):
        """PT-1."""
        get([Cart.keyed(f"idle/{number}").note.remote(number) for number in range(50)])
        self.assertEqual(Cart.keyed("anna").add.call_once("order", "tea"), 1)
        self.assertEqual(items(Lasting, "new"), [])
        self.await_move()
        self.restart()
        self.assertEqual([items(Lasting, f"idle/{it}") for it in range(50)], [[it] for it in range(50)])
        self.assertEqual(Lasting.keyed("anna").add.call_once("order", "tea"), 1)
        self.assertEqual(items(Lasting, "anna"), ["tea"])

    def test_a_key_keeps_its_expiry_when_it_moves(self):
        """PT-1."""
        get(Cart.options(expire_after=4).keyed("brief").add.remote("tea"))
        get(Cart.options(expire_after=3600).keyed("lasting").add.remote("tea"))
        mobula.list_keys(Lasting)
        self.await_move()
        self.restart()
        eventually(lambda: mobula.list_keys(Lasting) == ["lasting"])

    def test_a_stuck_key_holds_up_no_other_and_moves_when_it_is_killed(self):
        """PJ-2, PT-1."""
        get([Cart.keyed(key).add.remote("tea") for key in ("stuck", "anna")])
        began = self.folder / "began"
        stuck = Cart.keyed("stuck").run.remote(until_exists(began, self.folder / "never"))
        eventually(began.exists)
        self.assertEqual(get(Lasting.keyed("anna").add.remote("milk")), 2)
        self.assertEqual(mobula.list_keys(Cart), ["anna", "stuck"])
        mobula.kill(Cart.keyed("stuck"), restart=True)
        self.assertRaises(mobula.MobulaError, get, stuck)
        self.await_move()
        self.restart()
        self.assertEqual((items(Cart, "stuck"), items(Cart, "anna")), (["tea"], ["tea", "milk"]))

    def test_a_key_that_is_called_before_its_turn_moves_at_once_and_stays_deleted(self):
        """PT-1, PT-2."""
        get(Cart.keyed("zoe").add.remote("tea"))
        # These keys come first, and are more than move at a time.
        began, end = [self.folder / f"began {number}" for number in range(130)], self.folder / "end"
        held = [Cart.keyed(path.name).run.remote(until_exists(path, end)) for path in began]
        eventually(lambda: all(path.exists() for path in began))
        cart = Lasting.keyed("zoe")
        calls = [cart.add.remote("milk"), cart.close.remote(), cart.read.remote()]
        self.assertEqual(get(calls), [2, None, []])
        end.touch()
        get(held)
        self.await_move()
        self.assertEqual(mobula.list_keys(Cart), sorted(path.name for path in began))
        self.assertEqual(items(Cart, "zoe"), [])

    def test_a_stuck_key_in_the_journal_can_be_killed(self):
        cart, began = Lasting.keyed("anna"), self.folder / "began"
        get(cart.add.remote("tea"))
        stuck = cart.run.remote(until_exists(began, self.folder / "never"))
        eventually(began.exists)
        mobula.kill(cart, restart=True)
        self.assertRaises(mobula.MobulaError, get, stuck)
        self.assertEqual(items(Lasting, "anna"), ["tea"])

    def await_move(self):
        """Waits until the register says that all keys of the class have moved."""

        def has_moved():
            with closing(sqlite3.connect(self.journal, timeout=PATIENCE_S)) as journal:
                bodies = journal.execute("SELECT body FROM mobula_record").fetchall()
            return any(b'"Cart":true' in body for (body,) in bodies)

        eventually(has_moved)


class Once(TestCase):
    """Each test runs for keys in memory and for keys in the journal."""

    def setUp(self):
        super().setUp()
        self.addCleanup(mobula.shutdown)
        mobula.init(journal=self.folder / "carts.db", cpus=1)
        self.classes = Cart.options(name="Other"), Lasting

    def test_a_repeat_gets_the_first_answer_even_after_the_key_is_deleted(self):
        for cls in self.classes:
            cart = cls.keyed("anna")
            self.assertEqual(cart.note.call_once("order", {"tea": 1, "milk": 2}), 1)
            self.assertEqual(cart.note.call_once("next", "rice"), 2)
            self.assertEqual(asyncio.run(cart.note.call_once_async("order", item={"milk": 2, "tea": 1})), 1)
            self.assertEqual(len(items(cls, "anna")), 2)
            self.assertIsNone(cart.close.call_once("end"))
            self.assertEqual(cart.note.call_once("next", "rice"), 2)
            eventually(lambda cls=cls: mobula.list_keys(cls) == [])
            get(cart.add.remote("new"))
            cart.close.call_once("end")
            self.assertEqual(items(cls, "anna"), ["new"])

    def test_an_idempotency_key_is_refused_for_another_call(self):
        item = make_dataclass("Item", ["name"])
        for cls in self.classes:
            cart = cls.keyed("anna")
            cart.add.call_once("order", item("tea"))
            self.assertEqual(cart.add.call_once("order", item("tea")), 1)
            for method, argument in (cart.add, item("milk")), (cart.note, item("tea")):
                with self.assertRaisesRegex(mobula.EntityError, "different request"):
                    method.call_once("order", argument)
            self.assertEqual(cls.keyed("bo").add.call_once("order", "milk"), 1)

    def test_a_call_that_fails_stores_nothing(self):
        for cls in self.classes:
            cart = cls.keyed("anna")
            with self.assertRaisesRegex(mobula.EntityFailed, "ValueError: invalid literal") as failed:
                cart.run.call_once("order", partial(int, "tea"))
            self.assertIsInstance(failed.exception.__cause__, ValueError)
            for call in partial(os.urandom, 40_000), partial(os.urandom, 400_000), partial(mobula.put, 7):
                with self.assertRaisesRegex(mobula.EntityError, "the call was undone"):
                    cart.run.call_once("order", call)
            self.assertEqual((cart.add.call_once("order", "tea"), items(cls, "anna")), (1, ["tea"]))

    def test_mistakes_are_refused(self):
        add = Cart.keyed("anna").add
        for attempt, error in [
            (lambda: add.call_once(7, "tea"), "must be a string"),
            (lambda: add.call_once("", "tea"), "cannot be empty"),
            (lambda: add.call_once("x" * 256, "tea"), "up to 255 bytes"),
            (lambda: add.call_once("order"), "missing a required argument"),
            (lambda: add.call_once("order", mobula.put(7)), "cannot be compared"),
            (lambda: Lasting.remote(), "only keys can have the option `journal`"),
            (lambda: Lasting.group(2).remote(), "only keys can have the option `journal`"),
            (lambda: Cart.options(journal="carts.db"), "must be True or False"),
        ]:
            with self.subTest(error), self.assertRaisesRegex((TypeError, ValueError), error):
                attempt()


class InScripts(TestCase):
    def test_a_repeat_has_the_classes_of_its_own_run_or_else_copies(self):
        journal = str(self.folder / "wallets.db")
        for has_classes, output in ("yes", "True True True"), ("yes", "True True True"), ("", "PAID"):
            done = self.run_program(PAYMENT, JOURNAL=journal, HAS_CLASSES=has_classes)
            self.assertEqual(done.stdout.strip(), output, done.stderr)

    def test_a_repeat_takes_no_class_for_a_nested_one_of_the_same_name(self):
        for _ in range(2):
            done = self.run_program(NAMESAKES, JOURNAL=str(self.folder / "shop.db"))
            self.assertEqual(done.stdout.strip(), "True True False 3", done.stderr)


class WithoutJournal(TestCase):
    def test_the_option_fails_with_the_remedy_and_changes_nothing(self):
        mobula.init(cpus=1)
        self.addCleanup(mobula.shutdown)
        self.assertEqual(Cart.keyed("anna").add.call_once("order", "tea"), 1)
        for attempt in lambda: items(Lasting, "anna"), lambda: mobula.list_keys(Lasting):
            self.assertRaisesRegex(mobula.MobulaError, "no lasting node has one.*--journal", attempt)
        self.assertEqual(items(Cart, "anna"), ["tea"])

    def test_options_are_pickled_with_the_fields_of_the_previous_release(self):
        self.assertEqual(len(Options().__reduce__()[1]), Options._fields.index("journal"))
        for options in Options(cpus=2), Options(journal=True):
            self.assertEqual(pickle.loads(pickle.dumps(options)), options)


class OnCluster(Nodes):
    def setUp(self):
        super().setUp()
        self.names = (f"node-{number}" for number in itertools.count())

    def add(self, count, journal=None):
        for _ in range(count):
            self.start(next(self.names), arguments=["python", *([f"--journal={journal}"] if journal else [])])

    def kill_all(self):
        mobula.shutdown()
        for node in self.nodes.values():
            node.kill()
        for pid in list(self.nodes):
            self.end(pid, SIGKILL)

    def inspect(self, kind, *args):
        if not (self.folder / "observer.key").exists():
            self.admit("observer")
        flags = f"--address={self.addresses[0]}", "--key=observer.key", "--certificate=observer.cert"
        return self.command("inspect", f"--keyed={kind}", *args, *flags)

    @contextmanager
    def load(self, cls, ledger, keys):
        """Adds new items to these keys in a thread, and enters each answered one in the ledger."""
        is_over, name = Event(), os.urandom(4).hex()

        def work():
            for number, key in enumerate(itertools.cycle(keys)):
                item = f"{name} {number}"
                ledger.setdefault(key, {})[cls.keyed(key).add.call_once(item, item)] = item
                if is_over.is_set() and number >= len(keys):
                    return

        with ThreadPoolExecutor() as threads:
            worker = threads.submit(work)
            try:
                yield
            finally:
                is_over.set()
            worker.result()

    def assert_equal_to(self, ledger, cls):
        """The answer to each call was the position of its item."""
        self.assertEqual(mobula.list_keys(cls), sorted(ledger))
        states = get([cls.keyed(key).read.remote() for key in ledger])
        self.assertEqual({key: dict(enumerate(state, 1)) for key, state in zip(ledger, states)}, ledger)

    def fill(self, count):
        keys = [f"cart {number}" for number in range(count)]
        get([Cart.keyed(key).add.remote(key) for key in keys])
        return {key: {1: key} for key in keys}

    def test_the_option_is_deployed_under_load_and_then_all_nodes_are_killed(self):
        """PJ-1, PJ-2, PT-1, PT-2."""
        journal = postgres.start(self.addCleanup)
        self.add(3, journal)
        self.join()
        ledger = self.fill(300)
        busy = list(ledger)[:20]
        with self.load(Cart, ledger, [*busy, "only old"]):
            eventually(lambda: "only old" in ledger)
            with self.load(Lasting, ledger, [*busy, "only new"]):
                eventually(lambda: self.inspect(IN_MEMORY) == "")
        self.kill_all()
        self.add(3, journal)
        self.join("after a rollback")
        self.assert_equal_to(ledger, Cart)
        self.assert_equal_to(ledger, Lasting)
        self.assertIn("Cart/cart 299\n", self.inspect(IN_JOURNAL))

    def test_the_move_goes_on_when_nodes_die_and_join(self):
        """PJ-1, PT-2."""
        journal = postgres.start(self.addCleanup)
        self.add(3, journal)
        self.join()
        ledger, began, end = self.fill(200), self.folder / "began", self.folder / "end"
        # This call keeps the move from ending.
        held = Cart.options(retries=5).keyed("held").run.remote(until_exists(began, end))
        eventually(began.exists)
        with self.load(Cart, ledger, list(ledger)[:10]), self.load(Lasting, ledger, list(ledger)[5:15]):
            eventually(lambda: "Cart/cart" in self.inspect(IN_JOURNAL))
            self.end(list(self.nodes)[1], SIGKILL)
            self.add(1, journal)
            end.touch()
            get(held)
            get(Cart.keyed("held").close.remote())
            eventually(lambda: self.inspect(IN_MEMORY) == "")
        self.kill_all()
        self.add(1, journal)
        self.join("later")
        self.assert_equal_to(ledger, Cart)

    def test_nodes_without_a_journal_learn_of_the_switch(self):
        """PJ-1, PJ-2."""
        journal = self.folder / "carts.db"
        self.add(1)
        self.add(1, journal)
        self.join()
        ledger = self.fill(40)
        self.assert_equal_to(ledger, Lasting)
        eventually(lambda: self.inspect(IN_MEMORY) == "")
        self.kill_all()
        self.add(1, journal)
        self.add(2)
        self.join("later")
        # Each handle asks the host of its own key first.
        for key in ledger:
            self.assertEqual(items(Cart.options(), key), [key])
        self.end(next(iter(self.nodes)), SIGTERM)
        self.assertRaisesRegex(mobula.MobulaError, "no lasting node has one", items, Cart.options(), "cart 0")

    def test_the_option_works_straight_after_joining(self):
        self.add(1, self.folder / "carts.db")
        for number in range(4):
            mobula.shutdown()
            mobula.init(self.addresses[0], **self.admit(f"driver-{number}"))
            if number % 2:
                self.assertEqual(mobula.list_keys(Lasting), ["anna"])
            self.assertEqual(get(Lasting.keyed("anna").add.remote("tea")), number + 1)

    def test_a_first_call_waits_for_a_node_with_a_journal(self):
        self.add(1)
        self.join()
        call = Lasting.keyed("anna").add.remote("tea")
        self.add(1, self.folder / "carts.db")
        self.assertEqual(get(call), 1)

    def test_the_check_asks_for_a_journal_only_after_a_switch(self):
        def check(*flags):
            keys = "--key=checker.key", "--certificate=checker.cert", f"--address={self.addresses[0]}"
            node = find_binary(), "node", f"--python={sys.executable}", *flags
            command = find_binary(), "check", *keys, "--", *node
            done = subprocess.run(command, cwd=self.folder, text=True, stdout=subprocess.PIPE)
            return done.returncode, "lost: state of keyed Python classes in the journal" in done.stdout

        journal = postgres.start(self.addCleanup)
        self.add(1, journal)
        self.join()
        self.admit("checker")
        self.assertEqual(check(), (0, False))
        mobula.list_keys(Lasting)
        self.assertEqual((check(), check(f"--journal={journal}")), ((1, True), (0, False)))

    def test_other_classes_need_no_database(self):
        self.add(2, f"postgresql:///postgres?user=test&host={self.folder}")
        self.join()
        self.assert_equal_to(self.fill(20), Cart)
        self.assertEqual(Cart.keyed("anna").add.call_once("order", "tea"), 1)
        self.end(list(self.nodes)[1], SIGTERM)
        self.assertEqual(Cart.keyed("anna").add.call_once("order", "tea"), 1)

    def test_a_call_with_an_idempotency_key_is_repeated_when_its_node_dies(self):
        self.add(3)
        self.join()
        cart, marker = Cart.keyed("anna"), self.folder / "killed"
        get(cart.add.remote("tea"))
        self.assertEqual(cart.die_once.call_once("order", marker), 2)
        self.assertTrue(marker.exists())
        self.assertEqual(items(Cart, "anna"), ["tea", "again"])
