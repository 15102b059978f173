"""The Python programs of `interop.rs`: `interop.py FUNCTION ADDRESS`."""

import asyncio
import os
import sys
import time
import unittest
from functools import partial

import mobula

PATIENCE_S = 120

check = unittest.TestCase()
get = partial(mobula.get, timeout=PATIENCE_S)


@mobula.actor
class Cart:
    def __init__(self, first):
        self.content = [first]

    @mobula.stored
    def add(self, item):
        self.content.append(item)
        return len(self.content)

    def add_many(self, count, item):
        self.content += [item] * count
        # The result of a cast need not have a form in Rust.
        return self

    def items(self):
        return self.content

    @mobula.stored
    def remove(self, item):
        if item not in self.content:
            raise mobula.Err(f"no {item}")
        self.content.remove(item)
        return mobula.Ok(len(self.content))

    def clear(self):
        self.content.clear()

    def reverse(self, data):
        return bytearray(data[::-1])

    def divide(self, a, b):
        return a / b

    def unsendable(self):
        return 1j

    def crash(self):
        os.kill(os.getpid(), 9)

    def leave(self):
        mobula.exit_actor()


@mobula.actor
class AsyncCart:
    async def items(self):
        await asyncio.sleep(0)
        return ["async"]


@mobula.task
def book(ledger, amount):
    return get(ledger.book.remote(amount))


def start_actors():
    Cart.options(name="cart").remote("cart")
    AsyncCart.options(name="async").remote()
    Cart.options(name="alone", detached=True).remote("alone")
    for name in ("shop", "lasting"):
        children = {child: Cart.spec(f"{name} {child}") for child in ("stock", "till")}
        mobula.supervise(children, name=name, detached=name == "lasting")
    print("ready", flush=True)
    sys.stdin.read()


def call_ledger():
    ledger = mobula.lookup("ledger")
    values_and_errors_arrive(ledger)
    misfits_are_refused(ledger)
    order_survives_a_crash(ledger)
    methods_are_called_by_name(mobula.lookup("shelf"))
    check.assertEqual(get(mobula.lookup("anna").book.remote(3)), 3)
    with check.assertRaisesRegex(mobula.MobulaError, "may not send code"):
        mobula.lookup("untrusted")

    check.assertIsNone(get(ledger.close.remote()))
    deadline = time.monotonic() + PATIENCE_S
    with check.assertRaises(LookupError):
        while time.monotonic() < deadline:
            mobula.lookup("ledger")
    with check.assertRaises(mobula.ActorDiedError):
        get(ledger.book.remote(1))


def values_and_errors_arrive(ledger):
    check.assertEqual(get(ledger.book.remote(5)), 5)
    check.assertEqual(get(book.remote(ledger, 2)), 7)
    with check.assertRaises(mobula.Err) as caught:
        get(ledger.book.remote(-8))
    check.assertEqual(caught.exception.value, "overdrawn")
    check.assertEqual(get(ledger.transfer.remote("bob")), "bob None")
    check.assertEqual(get(ledger.transfer.remote(memo="tea", to="bob")), 'bob Some("tea")')
    check.assertEqual(get(ledger.host.remote("127.0.0.9")), 9)
    large = os.urandom(3_000_000)
    check.assertTrue(get(ledger.reverse.remote(large)) == large[::-1])


def methods_are_called_by_name(shelf):
    added = [shelf.add_item.remote("tea"), shelf.add_item.remote(count=2, item="jam")]
    check.assertEqual(get(added), [None, None])
    check.assertEqual(get([shelf.take.remote() for _ in range(3)]), ["jam", "jam", "tea"])
    with check.assertRaises(mobula.Err) as caught:
        get(shelf.take.remote())
    check.assertEqual(caught.exception.value, "empty")


def misfits_are_refused(ledger):
    with check.assertRaisesRegex(AttributeError, "no message 'cook', only Book, Note,"):
        ledger.cook.remote()
    with check.assertRaisesRegex(TypeError, "takes 1 positional arguments, and not 2"):
        ledger.book.remote(1, 2)
    with check.assertRaisesRegex(TypeError, "takes to, memo, and not .* note"):
        ledger.transfer.remote("bob", note="tea")
    with check.assertRaisesRegex(TypeError, "ObjectRef cannot be sent"):
        ledger.book.remote(mobula.put(1))
    with check.assertRaisesRegex(mobula.Rejected, "missing field `to`"):
        get(ledger.transfer.remote(memo="tea"))
    for method in (ledger.book, ledger.note):
        with check.assertRaisesRegex(mobula.Rejected, "invalid type: string"):
            get(method.remote("five" * 100_000))


def order_survives_a_crash(ledger):
    crash = ledger.crash.remote()
    for note in range(200):
        ledger.note.remote(note)
    check.assertEqual(get(ledger.notes.remote()), list(range(200)))
    with check.assertRaises(mobula.Unknown):
        get(crash)
    check.assertEqual(get(ledger.book.remote(0)), 0)


def use_cluster():
    """Runs a task and an actor on another node, and waits for the end of its input."""
    cart = Cart.remote("tea")
    check.assertEqual(get([mobula.task(abs).remote(-1), cart.items.remote()]), [1, ["tea"]])
    print("ready", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    mobula.init(sys.argv[2], key_file="key", certificate="certificate")
    globals()[sys.argv[1]]()
