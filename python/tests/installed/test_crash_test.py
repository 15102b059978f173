"""`mobula.CrashTest`, and `flow.chat` with a scripted server."""

import json
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import Mock

import mobula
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


class Model(BaseHTTPRequestHandler):
    """Does what the next word of its script says, and answers in full after the last."""

    def do_POST(self):
        self.server.requests.append((self.headers, self.rfile.read(int(self.headers["content-length"]))))
        way = self.server.script.pop(0) if self.server.script else "usage"
        self.send_response(int(way) if way.isdigit() else 200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        call = {"index": 0, "id": "7", "function": {"name": "look", "arguments": '{"a"'}}
        rest = {"index": 0, "function": {"arguments": ": 1}"}}
        deltas = [{"content": "Hel"}, {"content": "lo", "tool_calls": [call]}, {"tool_calls": [rest]}]
        chunks = [{"choices": [{"delta": it}]} for it in deltas] + [{"choices": [{"finish_reason": "stop"}]}]
        chunks += [{"choices": [], "usage": {"prompt_tokens": 9, "completion_tokens": 2}}] * (way == "usage")
        lines = [*map(json.dumps, chunks), "[DONE]"][: 1 if way == "cut" else None]
        self.wfile.write("".join(f"data: {line}\n\n" for line in lines).encode())

    def log_message(self, *_):
        pass


class Chat(unittest.TestCase):
    def setUp(self):
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Model)
        self.server.requests, self.server.script = [], []
        threading.Thread(target=self.server.serve_forever, args=[0.01]).start()
        self.addCleanup(self.server.server_close)
        self.addCleanup(self.server.shutdown)
        self.request = f"http://127.0.0.1:{self.server.server_port}/v1", "Hi"

    def runs(self, *script, **options):
        runs = []

        def keep(run):
            runs.append((run, len(self.server.requests)))
            self.sent, self.server.requests, self.server.script = self.server.requests, [], list(script)

        self.server.script = list(script)
        mobula.CrashTest(chat, self.request, **options).run(keep)
        return runs

    def reservation(self):
        return 20 + len(self.sent[0][1]) + 64

    def test_the_budget_is_charged_with_the_usage_and_with_the_reservations_of_lost_calls(self):
        runs = self.runs(budget={"tokens": 1_000})
        self.assertEqual({run.used["tokens"] for run, _ in runs}, {11, 11 + self.reservation()})
        function = {"name": "look", "arguments": '{"a": 1}'}
        answer = mobula.Completion(
            "Hello", [{"id": "7", "type": "function", "function": function}], "stop", 9, 2
        )
        self.assertTrue(all(run.result == answer for run, _ in runs))
        self.assertEqual(self.sent[0][0]["X-Affinity-Key"], "test")
        for run, calls in self.runs(budget={"tokens": self.reservation()}):
            self.assertLessEqual(calls, 1)
            self.assertLessEqual(run.used["tokens"], self.reservation())

    def test_what_a_failure_costs_and_whether_it_is_retried(self):
        for script, calls, reservations, usage in [
            (["429", "503"], 3, 0, 11),
            (["cut"], 2, 1, 11),
            (["silent"], 1, 1, 0),
            (["400"], 1, 0, 0),
        ]:
            run, made = self.runs(*script)[0]
            self.assertEqual((made, run.used["tokens"]), (calls, reservations * self.reservation() + usage))
        self.assertIn("the model answered 400", str(run.error))
