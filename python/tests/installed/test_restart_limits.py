"""A request that crashes a detached actor again and again does not cost it its stored state."""

import json
import os
from signal import SIGKILL

import mobula
from nodes import Nodes

from support import eventually, get


def ledger_class():
    """Returns a class that is pickled by value, because the nodes cannot import this module."""

    @mobula.actor
    class Ledger:
        def __init__(self, ballast=0, is_broken=False):
            if is_broken:
                self.crash()
            self.balance, self.ballast = 0, os.urandom(ballast)

        @mobula.stored
        def add(self, cents):
            self.balance += cents
            return self.balance

        def crash(self):
            os.kill(os.getpid(), SIGKILL)

    return Ledger


def has_ended(name):
    try:
        mobula.lookup(name)
    except LookupError:
        return True
    return False


class RestartLimits(Nodes):
    def setUp(self):
        super().setUp()
        self.start("first")
        self.start("second")
        self.admit("operator")
        self.join()

    def operate(self, *command):
        flags = ["--key=operator.key", "--certificate=operator.cert", f"--address={self.addresses[0]}"]
        return self.command(*command, *flags)

    def retained(self):
        return [state["tree"] for state in json.loads(self.operate("retained", "--json"))["retained"]]

    def crash(self, ledger, times):
        self.assertEqual(get(ledger.add.remote(100)), 100)
        for _ in range(times):
            self.assertRaises(mobula.MobulaError, get, ledger.crash.remote())

    def test_an_actor_with_state_only_pauses_at_the_default_limit(self):
        ledger = ledger_class().options(name="ledger", detached=True).remote()
        self.crash(ledger, 6)
        self.assertEqual(get(ledger.add.remote(1)), 101)
        self.assertEqual(get(mobula.lookup("ledger").add.remote(1)), 102)
        self.assertEqual(self.retained(), [])

    def test_an_actor_can_be_killed_during_its_pause(self):
        ledger = ledger_class().options(name="ledger", detached=True).remote()
        self.crash(ledger, 6)
        mobula.kill(ledger)
        self.assertEqual((has_ended("ledger"), self.retained()), (True, []))

    def test_an_actor_whose_first_constructor_crashes_does_not_pause(self):
        named = ledger_class().options(name="ledger", detached=True)
        self.assertRaises(mobula.ActorDiedError, named.remote, is_broken=True)
        self.assertEqual(get(named.remote().add.remote(1)), 1)

    def test_a_supervisor_of_actors_with_state_only_pauses_at_the_default_limit(self):
        ledger = ledger_class()
        shop = mobula.supervise({"a": ledger.spec(), "b": ledger.spec()}, name="shop", detached=True)
        self.assertEqual(get(shop["b"].add.remote(7)), 7)
        self.crash(shop["a"], 6)
        self.assertEqual(get([shop["a"].add.remote(1), shop["b"].add.remote(1)]), [101, 8])

    def test_a_stated_limit_ends_an_actor_and_retry_starts_it_from_its_retained_state(self):
        # ET-1. The limit has the same numbers as the default, and the state is too large for the supervisor.
        ledger = ledger_class().options(name="ledger", detached=True, restarts=5, period=60).remote(2 << 20)
        self.crash(ledger, 6)
        eventually(lambda: has_ended("ledger"))
        self.assertRaises(mobula.ActorDiedError, get, ledger.add.remote(1))
        self.assertEqual(self.retained(), ["python:ledger"])
        self.assertEqual(self.operate("retry", "ledger"), "ledger starts its children again")
        self.assertEqual(get(mobula.lookup("ledger").add.remote(1)), 101)
        self.assertEqual(self.retained(), [])

    def test_a_new_actor_with_the_name_of_one_that_has_ended_starts_afresh(self):
        named = ledger_class().options(name="ledger", detached=True, restarts=1)
        self.crash(named.remote(), 2)
        eventually(lambda: has_ended("ledger"))
        ledger = named.remote()
        self.assertEqual(get(ledger.add.remote(1)), 1)
        (state,) = json.loads(self.operate("retained", "--json"))["retained"]
        self.operate("retained", "--delete", state["tree"], state["child"])
        self.assertEqual((self.retained(), get(ledger.add.remote(1))), ([], 2))

    def test_nothing_is_retained_of_an_actor_without_state(self):
        @mobula.actor
        class Echo:
            def crash(self):
                os.kill(os.getpid(), SIGKILL)

        echo = Echo.options(name="echo", detached=True, restarts=1).remote()
        for _ in range(2):
            self.assertRaises(mobula.MobulaError, get, echo.crash.remote())
        eventually(lambda: has_ended("echo"))
        self.assertEqual(self.retained(), [])
