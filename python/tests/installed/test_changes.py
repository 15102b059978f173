"""Nobody sees a change of an actor or a key before it is stored."""

import asyncio
import os
import random
import threading
import uuid

import mobula
import numpy as np

from support import PATIENCE_S, WithNode, get


class Wallet:
    def __init__(self):
        self.cents = 0
        self.entries = []
        self.days = np.zeros(100_000)

    def deposit(self, cents):
        self.cents += cents
        return self.cents

    def note(self, entry):
        self.entries.append(entry)

    def mark(self, day):
        self.days[day] += 1

    def summary(self):
        return self.cents, self.entries, float(np.sum(self.days))

    def announce(self, topic, then=None):
        self.cents += 1
        topic.publish("working", at_once=True)
        topic.publish(f"has {self.cents}")
        topic.publish("thanks")
        if then:
            then()

    def pid(self):
        return os.getpid()


class StoredWallet(Wallet):
    @mobula.stored
    def open(self):
        pass

    def lock(self):
        self.cents = -1
        self.guard = threading.Lock()

    @mobula.read_only
    def balance(self):
        return self.cents


class SmallWallet(StoredWallet):
    def __init__(self):
        super().__init__()
        self.days = [0] * 10


def crash():
    os.kill(os.getpid(), 9)


def fail():
    raise ValueError("the printer is broken")


def restart(wallet):
    """Ends the process of an actor, or the run of a key, without a last checkpoint."""
    mobula.kill(wallet, restart=True)


def ask(method):
    return get(method.options(retries=9).remote())


class Actors(WithNode):
    def test_each_kind_of_change_survives_a_kill_as_in_a_plain_object(self):
        seeded = random.Random(7)
        for cls in StoredWallet, SmallWallet:
            wallet, plain = mobula.actor(cls, restarts=100).remote(), cls()
            for _ in range(4):
                pid = get(wallet.pid.remote())
                for name in seeded.choices(["deposit", "note", "mark"], k=seeded.randrange(1, 5)):
                    self.assertEqual(get(wallet.summary.remote()), plain.summary())
                    number = seeded.randrange(1, 10)
                    self.assertEqual(get(getattr(wallet, name).remote(number)), getattr(plain, name)(number))
                os.kill(pid, 9)
                self.assertEqual(ask(wallet.summary), plain.summary())

    def test_with_periodic_checkpoints_only_a_stored_method_waits(self):
        wallet = mobula.actor(SmallWallet, checkpoint=True).remote()
        get([wallet.deposit.remote(1), wallet.open.remote()])
        # It would fail if it were pickled.
        get(wallet.lock.remote())
        self.assertEqual(get(wallet.deposit.remote(9)), 8)
        os.kill(get(wallet.pid.remote()), 9)
        self.assertEqual(ask(wallet.summary), (1, [], 0))

    def test_a_change_that_cannot_be_stored_fails_only_its_own_call(self):
        class AsyncWallet(SmallWallet):
            async def wait(self):
                pass

        for cls in SmallWallet, AsyncWallet:
            wallet = mobula.actor(cls).remote()
            self.assertEqual(get(wallet.deposit.remote(5)), 5)
            before, bad = [wallet.deposit.remote(1) for _ in range(2)], wallet.lock.remote()
            after = [wallet.deposit.remote(1) for _ in range(3)]
            with self.assertRaisesRegex(mobula.SerializationError, "guard"):
                get(bad)
            self.assertEqual(sorted(get(before + after)), [6, 7, 8, 9, 10])

    def test_an_actor_can_exit_with_a_state_that_cannot_be_stored(self):
        @mobula.actor
        class Closing(SmallWallet):
            def close(self):
                self.lock()
                mobula.exit_actor()

        closing = Closing.remote()
        for method in closing.close, closing.balance:
            self.assertRaises(mobula.ActorDiedError, get, method.remote())

    def test_an_answer_does_not_show_what_a_later_coroutine_changes(self):
        @mobula.actor
        class Log(SmallWallet):
            async def read(self):
                await asyncio.sleep(0)
                return self.entries

            async def write(self):
                await asyncio.sleep(0)
                self.entries.append("later")

        log = Log.remote()
        for count in range(20):
            read, written = log.read.remote(), log.write.remote()
            self.assertEqual(len(get(read)), count)
            get(written)

    def test_a_read_waits_for_the_change_that_it_shows(self):
        wallet = mobula.actor(StoredWallet, restarts=100).remote()
        pid = get(wallet.pid.remote())
        wallet.deposit.remote(5)
        self.assertEqual(get(wallet.balance.remote()), 5)
        os.kill(pid, 9)
        self.assertEqual(ask(wallet.balance), 5)

    def test_a_read_only_method_does_not_pickle_the_state(self):
        @mobula.actor
        class Counted(SmallWallet):
            pickled = 0

            def __getstate__(self):
                self.pickled += 1
                return {"cents": self.cents}

            @mobula.read_only
            def count(self):
                return self.pickled

            @mobula.read_only
            def counts(self):
                for _ in range(20):
                    yield self.pickled

        counted = Counted.remote()
        counts = {get(counted.count.remote()) for _ in range(20)}
        self.assertEqual(len(counts), 1)
        self.assertEqual(set(counted.counts.remote()), counts)
        with self.assertRaisesRegex(TypeError, "cannot be both"):
            mobula.read_only(mobula.stored(lambda self: None))

    def test_a_publication_leaves_with_its_stored_change_or_never(self):
        topic, wallet = mobula.topic("actors"), mobula.actor(SmallWallet).remote()
        with topic.stream() as news:
            with self.assertRaises(mobula.ActorDiedError):
                get(wallet.announce.remote(topic, crash))
            get(wallet.announce.remote(topic))
            heard = [news.get(PATIENCE_S) for _ in range(4)]
        self.assertEqual(heard, ["working", "working", "has 1", "thanks"])

    def test_a_read_stores_what_it_sees_of_a_stored_coroutine(self):
        @mobula.actor(checkpoint=True)
        class Order(SmallWallet):
            @mobula.stored
            async def pay(self):
                self.cents = 5
                await asyncio.Event().wait()

        order = Order.remote()
        pid = get(order.pid.remote())
        order.pay.remote()
        self.assertEqual(get(order.balance.remote()), 5)
        os.kill(pid, 9)
        self.assertEqual(ask(order.balance), 5)

    def test_a_coroutine_that_never_ends_publishes_what_is_stored(self):
        @mobula.actor
        class Ticker(SmallWallet):
            async def run(self, topic):
                self.cents += 1
                await topic.publish_async(self.cents)
                await asyncio.Event().wait()

            def run_as_task(self, topic):
                self.tasks.append(asyncio.create_task(self.run(topic)))

            def __getstate__(self):
                return {"cents": self.cents}

            def __init__(self):
                self.cents, self.tasks = 0, []

        topic = mobula.topic("ticks")
        for method in "run", "run_as_task":
            ticker = Ticker.remote()
            pid = get(ticker.pid.remote())
            with topic.stream() as ticks:
                getattr(ticker, method).remote(topic)
                self.assertEqual(ticks.get(PATIENCE_S), 1)
            os.kill(pid, 9)
            self.assertEqual(ask(ticker.balance), 1)


class Keys(WithNode):
    def keys(self, cls, **options):
        return mobula.actor(cls, keyspace=uuid.uuid4().hex, **options)

    def test_a_change_survives_a_kill_unless_the_class_has_periodic_checkpoints(self):
        class Plain:
            cents = 0

            def deposit(self, cents):
                self.cents += cents
                return self.cents

        for options, expected in ({}, 501), ({"checkpoint": True}, 1):
            wallet = self.keys(Plain, **options).keyed("anna")
            self.assertEqual(get(wallet.deposit.remote(500)), 500)
            restart(wallet)
            self.assertEqual(get(wallet.deposit.remote(1)), expected)

    def test_a_key_that_has_only_been_read_leaves_nothing_behind(self):
        wallets = self.keys(SmallWallet)
        for key in "anna", "anna", "ben":
            self.assertEqual(get(wallets.keyed(key).summary.remote()), (0, [], 0))
            self.assertEqual(get(wallets.keyed(key).balance.remote()), 0)
        self.assertEqual(get(wallets.keyed("ben").deposit.remote(1)), 1)
        get(wallets.keyed("cleo").open.remote())
        self.assertEqual(mobula.list_keys(wallets), ["ben", "cleo"])

    def test_what_a_constructor_makes_up_is_stored_before_it_is_shown(self):
        class Session:
            def __init__(self):
                self.token = uuid.uuid4().hex

            def show(self):
                return self.token

        session = self.keys(Session).keyed("anna")
        token = get(session.show.remote())
        restart(session)
        self.assertEqual(get(mobula.state_of(session)), {"token": token})

    def test_a_publication_leaves_with_its_stored_change_or_never(self):
        topic, wallet = mobula.topic("keys"), self.keys(SmallWallet).keyed("anna")
        with topic.stream() as news:
            with self.assertRaisesRegex(ValueError, "printer"):
                get(wallet.announce.remote(topic, fail))
            get(wallet.announce.remote(topic))
            heard = [news.get(PATIENCE_S) for _ in range(4)]
        self.assertEqual(heard, ["working", "working", "has 1", "thanks"])
