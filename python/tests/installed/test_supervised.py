"""Supervision, state, timers, monitors and keys of Python actors, on one node."""

import asyncio
import os
import threading

import mobula
import numpy as np
from mobula._tasks.parts import Parts, split

from support import WithNode, crash_once, eventually, get, has_ended


@mobula.actor
class Plain:
    def __init__(self, friend=None):
        self.friend, self.seen = friend, []

    def note(self, item):
        self.seen.append(item)
        return list(self.seen)

    def pid(self):
        return os.getpid()

    def crash(self):
        os.kill(os.getpid(), 9)

    def leave(self):
        mobula.exit_actor()


@mobula.actor
class Ledger(Plain):
    @mobula.stored
    def book(self, item):
        self.seen.append(item)
        return len(self.seen)

    @mobula.stored
    def keep(self, **attributes):
        vars(self).update(attributes)

    @mobula.stored
    def lock(self):
        self.guard = threading.Lock()

    def run(self, function):
        return function(self)


def crash(actor):
    mobula.wait([ref := actor.crash.remote()], timeout=120)
    ref._handle.mark_read()


class State(WithNode):
    def test_answered_calls_survive_crashes_and_stay_in_order(self):
        # PA-1, PA-2, TO-2
        ledger, answers = Ledger.options(restarts=5).remote(), []
        for number in range(50):
            answers.append(ledger.book.remote(number))
            if number % 10 == 5:
                ledger.crash.remote()._handle.mark_read()
        self.assertEqual(get(answers), list(range(1, 51)))
        self.assertEqual(get(ledger.note.remote(50)), list(range(51)))

    def test_a_large_state_comes_back_writable(self):
        ledger = Ledger.remote()
        for size in (20 << 20, 3 << 20):
            ledger.run.remote(lambda self, n=size: setattr(self, "weights", np.full(n, 3, np.uint8)))
            get(ledger.book.remote(size))
        crash(ledger)
        train = ledger.run.remote(lambda self: int(np.add(self.weights, 1, out=self.weights).sum()))
        self.assertEqual(get(train), 4 * (3 << 20))

    def test_a_state_can_refer_to_the_actor_and_to_what_its_constructor_got(self):
        friend = Plain.remote()
        ledger = Ledger.remote(friend)
        get(ledger.run.remote(lambda self: vars(self).update(me=[self], friends=[self.friend])))
        get(ledger.book.remote("x"))
        crash(ledger)
        ask = ledger.run.remote(lambda self: (self.me[0] is self, mobula.get(self.friends[0].pid.remote())))
        self.assertEqual(get(ask), (True, get(friend.pid.remote())))

    def test_a_state_that_cannot_be_stored_fails_the_call_and_leaves_the_previous_one(self):
        ledger = Ledger.remote()
        get(ledger.book.remote("kept"))
        with self.assertRaisesRegex(mobula.SerializationError, "the state of Ledger → guard"):
            get(ledger.lock.remote())
        with self.assertRaisesRegex(mobula.SerializationError, "would not survive a restart"):
            get(ledger.keep.remote(refs=[mobula.put(1)]))
        self.assertEqual(get(ledger.note.remote("new")), ["kept", "new"])

    def test_a_change_before_an_exception_and_a_deleted_attribute_are_stored(self):
        @mobula.actor
        class Sloppy(Ledger):
            @mobula.stored
            def fail(self):
                del self.friend
                raise ValueError

        sloppy = Sloppy.remote()
        self.assertRaises(ValueError, get, sloppy.fail.remote())
        crash(sloppy)
        self.assertEqual(get(sloppy.run.remote(vars)), {"seen": []})

    def test_calls_behind_the_one_that_is_killed_reach_the_next_run(self):
        ledger, marker = Ledger.remote(), self.folder / "began"
        stuck = ledger.run.remote(lambda _: marker.touch() or threading.Event().wait())
        waiting = [ledger.book.remote(number) for number in range(3)]
        eventually(marker.exists)
        mobula.kill(ledger, restart=True)
        self.assertRaises(mobula.ActorDiedError, get, stuck)
        self.assertEqual(get(waiting), [1, 2, 3])

    def test_plain_calls_are_stored_every_thousand_even_after_a_stall(self):
        @mobula.actor(checkpoint=True)
        class Stalling(Plain):
            def __getstate__(self):
                if not self.seen:
                    threading.Event().wait(0.5)
                return vars(self)

        actor = Stalling.remote()
        get([actor.pid.remote() for _ in range(998)] + [actor.note.remote(n) for n in range(4)])
        crash(actor)
        self.assertEqual(get(actor.note.remote("new")), [0, 1, "new"])

    def test_an_async_actor_chooses_its_state(self):
        @mobula.actor
        class Tally:
            def __init__(self):
                self.count, self.lock = 0, threading.Lock()

            @mobula.stored
            async def add(self):
                await asyncio.sleep(0)
                self.count += 1

            async def read(self):
                return self.count

            def __getstate__(self):
                return self.count

            def __setstate__(self, count):
                self.count = count

        tally = Tally.remote()
        get([tally.add.remote() for _ in range(40)])
        mobula.kill(tally, restart=True)
        self.assertEqual(get(tally.read.remote()), 40)

    def test_state_is_refused_with_threads(self):
        with self.assertRaisesRegex(ValueError, "`async` methods"):
            Ledger.options(concurrency=2).remote()


class Supervision(WithNode):
    def test_each_strategy_restarts_its_children(self):
        for strategy, restarted in [("one_for_one", "b"), ("rest_for_one", "bc"), ("one_for_all", "abc")]:
            with self.subTest(strategy):
                tree = mobula.supervise({name: Plain.spec() for name in "abc"}, strategy=strategy)
                before = {name: get(child.pid.remote()) for name, child in tree.items()}
                crash(tree["b"])
                # The others have been stopped by the time that this one runs again.
                get(tree["b"].pid.remote())
                after = {name: get(child.pid.remote()) for name, child in tree.items()}
                self.assertEqual("".join(name for name in tree if before[name] != after[name]), restarted)

    def test_a_supervisor_that_gives_up_ends_all_children_and_frees_its_name(self):
        shop = mobula.supervise({"stock": Plain.spec(), "till": Plain.spec()}, restarts=1, name="shop")
        stock = get(mobula.lookup("shop/stock").pid.remote())
        self.assertEqual(dict(mobula.lookup("shop")), dict(shop))
        for _ in range(2):
            crash(shop["till"])
        eventually(lambda: has_ended(stock))
        with self.assertRaisesRegex(mobula.ActorDiedError, "SIGKILL.*no restarts left"):
            get(shop["stock"].pid.remote())
        with self.assertRaises(LookupError):
            mobula.lookup("shop/till")

    def test_a_child_that_was_killed_or_has_left_stays_away(self):
        # TA-1
        tree = mobula.supervise({name: Plain.spec() for name in "abc"}, strategy="one_for_all")
        get([child.pid.remote() for child in tree.values()])
        mobula.kill(tree["a"])
        with self.assertRaisesRegex(mobula.ActorDiedError, "exit_actor"):
            get(tree["b"].leave.remote())
        crash(tree["c"])
        self.assertEqual(get(tree["c"].note.remote(1)), [1])
        for name, cause in [("a", "killed"), ("b", "exit_actor")]:
            with self.assertRaisesRegex(mobula.ActorDiedError, cause):
                get(tree[name].pid.remote())

    def test_only_the_first_constructor_ends_the_actor_with_its_exception(self):
        # TA-3
        @mobula.actor(restarts=3)
        class Picky(Plain):
            def __init__(self, runs, failing):
                runs.write_text(runs.read_text() + "x" if runs.exists() else "x")
                if len(runs.read_text()) == failing:
                    raise KeyError("not now")

        first, later = (Picky.remote(self.folder / str(n), n) for n in (1, 2))
        with self.assertRaisesRegex(KeyError, "not now"):
            get(first.pid.remote())
        crash(later)
        get(later.pid.remote())
        self.assertEqual([(self.folder / name).read_text() for name in "12"], ["x", "xxx"])

    def test_a_call_can_have_retries_of_its_own(self):
        ledger, marker = Ledger.remote(), self.folder / "crashed"
        self.assertEqual(get(ledger.run.options(retries=1).remote(lambda _: crash_once(marker) or 7)), 7)

    def test_mistakes_are_refused(self):
        for children, options, error in [
            ({}, {}, "at least one child"),
            ({"a": Plain}, {}, "Class.spec"),
            ({"a/b": Plain.spec()}, {}, "without a slash"),
            ({"a": Plain.options(name="x").spec()}, {}, "to `supervise`"),
            ({"a": Plain.spec()}, {"strategy": "all"}, "one_for_all"),
            ({"a": Plain.spec()}, {"period": 0}, "`period`"),
        ]:
            with self.subTest(error), self.assertRaisesRegex((TypeError, ValueError), error):
                mobula.supervise(children, **options)


class TimersAndMonitors(WithNode):
    def test_timers_run_between_calls_until_they_are_cancelled_even_across_a_restart(self):
        @mobula.actor
        class Ticking(Ledger):
            def __init__(self):
                super().__init__()
                self.timer = mobula.every(0.001, self.tick)

            def tick(self):
                if len(self.note("tick")) == 3:
                    self.timer.cancel()
                    raise ValueError("a timer may fail")

        actor = Ticking.remote()
        seen = lambda: get(actor.run.remote(lambda self: self.seen))  # noqa: E731
        eventually(lambda: len(seen()) == 3)
        get(actor.book.remote("stored"))
        crash(actor)
        get(actor.run.remote(lambda self: mobula.after(0.05, self.note, "later") and None))
        eventually(lambda: "later" in seen())
        self.assertEqual(seen(), ["tick", "tick", "tick", "stored", "later"])

    def test_a_stored_method_is_stored_when_a_timer_or_a_monitor_calls_it(self):
        ledger, other = Ledger.remote(), Plain.remote()
        seen = lambda: get(ledger.run.remote(lambda self: self.seen))  # noqa: E731
        get(ledger.run.remote(lambda self: mobula.after(0, self.book, "timer") and None))
        eventually(seen)
        crash(ledger)
        self.assertEqual(seen(), ["timer"])
        get(ledger.run.remote(lambda self, other=[other]: mobula.monitor(other[0], self.book) and None))
        mobula.kill(other)
        eventually(lambda: len(seen()) == 2)
        crash(ledger)
        self.assertEqual(len(seen()), 2)

    def test_monitors_report_each_end_to_programs_and_to_actors(self):
        watched, watcher = Plain.options(restarts=1).remote(), Ledger.remote()
        get(watcher.run.remote(lambda self, other=[watched]: mobula.monitor(other[0], self.note) and None))
        down = mobula.monitor(watched)
        self.assertFalse(down.done())
        crash(watched)
        self.assertRegex(get(down).reason, "SIGKILL")
        self.assertTrue(get(down).restarting)
        eventually(lambda: get(watcher.run.remote(lambda self: self.seen)) == [get(down)])
        down = mobula.monitor(watched)
        mobula.kill(watched)
        self.assertFalse(get(down).restarting)
        self.assertEqual(get(mobula.monitor(watched)), ("it was killed", False))

    def test_a_monitor_keeps_no_actor_alive(self):
        self.assertFalse(get(mobula.monitor(Plain.remote())).restarting)

    def test_timers_are_refused_outside_actors(self):
        with self.assertRaisesRegex(RuntimeError, "only inside an actor"):
            mobula.after(1, print)


@mobula.actor
class Cart:
    def __init__(self, customer):
        self.customer, self.items = customer, []

    @mobula.stored
    def add(self, item):
        self.items.append(item)
        if item == "nothing":
            raise ValueError("no such item")
        return self.customer, len(self.items)

    def copy(self, other):
        return mobula.get([other.add.remote(item) for item in self.items])

    def crash(self):
        os.kill(os.getpid(), 9)

    def leak(self):
        self.items.append("leaked")
        return threading.Lock()

    def wait(self, seconds):
        threading.Event().wait(seconds)

    def forget(self):
        mobula.exit_actor()


class Keys(WithNode):
    def test_each_key_has_its_state_and_its_order_whoever_calls(self):
        added = [Cart.keyed(name).add.remote(n) for n in range(20) for name in ("anna", "bo")]
        self.assertEqual(get(added), [(name, n + 1) for n in range(20) for name in ("anna", "bo")])
        add = mobula.task(lambda: mobula.get(Cart.keyed("anna").add.remote("tea")))
        self.assertEqual(get(add.remote()), ("anna", 21))
        self.assertEqual(get(Cart.keyed("bo").copy.remote(Cart.keyed("cy")))[-1], ("cy", 20))

    def test_a_call_that_fails_changes_nothing(self):
        cart = Cart.keyed("dee")
        get(cart.add.remote("tea"))
        for call, error in [
            (lambda: cart.add.remote("nothing"), "no such item"),
            (lambda: cart.add.remote(bytes(600_000)), "split the state"),
            (cart.leak.remote, "cannot send the result"),
            (cart.crash.remote, "SIGKILL"),
        ]:
            with self.subTest(error), self.assertRaisesRegex(Exception, error):
                get(call())
        self.assertEqual(get(cart.add.remote("milk")), ("dee", 2))
        get(cart.forget.remote())
        self.assertEqual(get(cart.add.remote("tea")), ("dee", 1))

    def test_a_later_version_of_the_class_keeps_the_attributes_that_it_adds(self):
        def version(**attributes):
            @mobula.actor
            class Client:
                def __init__(self):
                    vars(self).update(attributes)

                def drop(self, name):
                    delattr(self, name)
                    return vars(self)

            return Client.keyed("anna")

        self.assertEqual(get(version(a=1, b=2, c=3).drop.remote("a")), {"b": 2, "c": 3})
        self.assertEqual(get(version(a=0, b=0, c=0, d=4).drop.remote("b")), {"c": 3, "d": 4})

    def test_calls_may_be_slow_and_wait_for_other_keys(self):
        slow, carts = Cart.keyed("slow").wait.remote(5.5), [Cart.keyed(f"many {n}") for n in range(100)]
        get([cart.add.remote("tea") for cart in carts])
        copied = get([cart.copy.remote(Cart.keyed("all")) for cart in carts])
        self.assertEqual(sorted(count for ((_, count),) in copied), list(range(1, 101)))
        self.assertIsNone(get(slow))

    def test_the_keys_of_a_class_are_listed(self):
        listed = Cart.options(name="listed")
        get([listed.keyed(name).add.remote("tea") for name in ("bo", "anna/1")])
        get(Cart.keyed("of another name").add.remote("tea"))
        self.assertEqual(mobula.list_keys(listed), ["anna/1", "bo"])
        get(listed.keyed("bo").forget.remote())
        eventually(lambda: mobula.list_keys(listed) == ["anna/1"])

    def test_a_key_expires_after_the_time_of_its_last_call(self):
        brief, lasting = (Cart.options(name="expiring", expire_after=it) for it in (0.05, 3600))
        get([lasting.keyed(name).add.remote("tea") for name in ("kept", "shortened", "freed")])
        get(Cart.options(name="expiring").keyed("freed").add.remote("milk"))
        get(brief.keyed("shortened").add.remote("milk"))
        eventually(lambda: mobula.list_keys(brief) == ["freed", "kept"])
        self.assertEqual(get(lasting.keyed("shortened").add.remote("tea")), ("shortened", 1))

    def test_the_state_of_a_key_or_an_actor_is_shown_without_changing_it(self):
        shown = Cart.options(name="shown")
        for cart in (shown.keyed("anna"), Cart.remote("anna")):
            cart.add.remote("tea")
            self.assertEqual(get(mobula.state_of(cart)), {"customer": "anna", "items": ["tea"]})
        self.assertIsNone(get(mobula.state_of(shown.keyed("nobody"))))
        eventually(lambda: mobula.list_keys(shown) == ["anna"])

    def test_a_stuck_key_goes_on_when_it_is_killed(self):
        cart = Cart.keyed("stuck")
        get(cart.add.remote("tea"))
        stuck = cart.wait.remote(3600)
        # A kill that overtakes the call ends a run that has nothing to do.
        while not mobula.wait([stuck], timeout=0.2)[0]:
            mobula.kill(cart, restart=True)
        with self.assertRaises(mobula.MobulaError):
            get(stuck)
        self.assertEqual(get(cart.add.remote("milk")), ("stuck", 2))

    def test_mistakes_are_refused(self):
        for attempt, error in [
            (lambda: mobula.kill(Cart.keyed("a")), "restart=True"),
            (lambda: mobula.list_keys("Cart"), "takes a class"),
            (lambda: mobula.state_of(Cart), "takes the handle"),
            (lambda: Cart.options(expire_after=5).remote("anna"), "only keys"),
            (lambda: Cart.keyed(7), "must be a string"),
            (lambda: Cart.keyed("x" * 251), "up to 250 bytes"),
            (lambda: Cart.options(gpus=1).keyed("a"), "`gpus`"),
            (lambda: Cart.keyed("a").add.remote(), "missing a required argument"),
        ]:
            with self.subTest(error), self.assertRaisesRegex((TypeError, ValueError), error):
                attempt()


class SeveralResults(WithNode):
    def test_each_has_a_reference_and_all_share_a_failure(self):
        divide = mobula.task(lambda a, b: Parts([np.full(100_000, a // b), a % b]))
        quotient, rest = split(divide.remote(7, 2), 2)
        self.assertEqual((get(quotient)[0], get(rest)), (3, 1))
        for part in split(divide.remote(7, 0), 2):
            with self.assertRaises(ZeroDivisionError):
                get(part)


@mobula.actor(restarts=2)
class Member(Ledger):
    def __init__(self, name=None):
        super().__init__()
        self.name = name

    def describe(self, *values):
        return self.name, os.environ["RANK"], os.environ["WORLD_SIZE"], *values


class Groups(WithNode):
    def test_members_are_called_together_in_slices_and_each_with_its_own_value(self):
        workers = Member.options(gpus=1).group(2).remote(mobula.each("ab"))
        described = workers.describe.remote([1], mobula.each([2, 3]))
        self.assertEqual(get(described), [("a", "0", "2", [1], 2), ("b", "1", "2", [1], 3)])
        self.assertEqual(get(workers[1:].describe.remote()), [get(workers[1].describe.remote())])
        self.assertEqual(sorted(get(workers.run.remote(lambda _: mobula.gpus()))), [[0], [1]])
        with self.assertRaisesRegex(ValueError, "3 values for 2 members"):
            workers.describe.remote(mobula.each([1, 2, 3]))
        del workers, described
        eventually(lambda: mobula.status()["nodes"][0]["free_gpus"] == 2)

    def test_a_crash_restarts_all_members_with_their_state_in_their_room(self):
        workers = Member.options(cpus=1, name="workers").group(2).remote()
        before, _ = get(workers.pid.remote()), get(workers.book.remote("kept"))
        waiting = mobula.task(os.getpid).remote()
        crash(workers[0])
        get(workers[0].pid.remote())
        self.assertEqual(get(mobula.lookup("workers").note.remote("new")), [["kept", "new"]] * 2)
        self.assertFalse(set(before) & set(get(workers.pid.remote())))
        self.assertFalse(waiting.done())
        mobula.kill(workers[1])
        get(waiting)

    def test_without_restarts_all_members_end_with_one(self):
        # TA-2
        workers = Plain.group(2).remote()
        survivor = get(workers.pid.remote())[1]
        crash(workers[0])
        eventually(lambda: has_ended(survivor))
        with self.assertRaisesRegex(mobula.ActorDiedError, "SIGKILL"):
            get(workers[1].pid.remote())
