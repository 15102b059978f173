"""`mobula.CrashTest`, also with `flow.chat`."""

import json
import unittest
from unittest.mock import Mock

import mobula
from agents_model import Model
from bank_app import DAY, Account, chat, moody, payday, send_mail, tally


class Crashes(unittest.TestCase):
    def test_entities_queues_and_once_steps_take_effect_once_at_every_point(self):
        mail = Mock(return_value="sent")

        def check(run):
            self.assertEqual((run.result, mail.call_count), ([5, 5], 1))
            self.assertEqual([run.entity(Account, it).cents for it in ("anna", "ben", "eve")], [5, 5, 0])
            self.assertIn(run.used["tokens"], (20, 30, 40))
            mail.assert_called_with("you have got 5")
            mail.reset_mock()

        test = mobula.CrashTest(payday, 5, budget={"tokens": 40}).mock(send_mail, mail)
        self.assertGreater(test.signal(2 * DAY, "mail", True).run(check), 10)

    def test_days_pass_at_once_for_timers_and_cancellations(self):
        def check(run):
            self.assertIsInstance(run.error, mobula.WorkflowCancelled)
            self.assertEqual(run.entity(Account, "anna").cents, 7)

        test = mobula.CrashTest(tally, 0).signal(DAY, "add", 1).cancel(2 * DAY)
        test.send(DAY, Account.at("anna").promise, "interest", 30 * DAY, 7).wait(32 * DAY).run(check)

    def test_each_mistake_fails_the_test_with_its_place(self):
        ending = mobula.CrashTest(tally, 0).signal(0, "add", 1).signal(0, "add", 0)
        for test, check, why in [
            (mobula.CrashTest(moody), id, r"after a crash at point \d+: .* its code has changed: step 1"),
            (mobula.CrashTest(tally, 0), id, "without a crash: .* waits for a signal that never comes"),
            (ending, lambda run: run.count("say") == 1, r"at point \d+, with the steps \['say', 'say'\]"),
            (mobula.CrashTest(tally, 0).signal(0, "add", 0).mock("tell", id), id, "its mock was not used"),
        ]:
            self.assertRaisesRegex(AssertionError, why, test.run, check)


class Chat(unittest.TestCase):
    def runs(self, budget):
        """Returns each run with the requests that it has sent."""
        talk, runs = Model(None, self.addCleanup).conversation(["Hello there"]), []

        def keep(run):
            runs.append((run, talk.ledger.copy()))
            talk.ledger.clear()

        mobula.CrashTest(chat, (talk.url, "Hi"), budget={"tokens": budget}).run(keep)
        return runs

    def test_the_budget_is_charged_with_the_usage_and_with_the_reservations_of_lost_calls(self):
        runs = self.runs(1_000)
        (entry,) = runs[0][1]
        reservation = 20 + len(json.dumps(entry.request, separators=(",", ":"))) + 64
        self.assertEqual({run.used["tokens"] for run, _ in runs}, {entry.billed, entry.billed + reservation})
        self.assertEqual({run.result.text for run, _ in runs}, {"Hello there"})
        for run, ledger in self.runs(reservation):
            self.assertLessEqual(len(ledger), 1)
            self.assertLessEqual(run.used["tokens"], reservation)
