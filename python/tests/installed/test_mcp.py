"""Entities, actors and workflows as MCP tools, and tools as steps."""

import asyncio
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import mobula
from graph_support import load
from served import ask

from support import PATIENCE_S, Launched, TestCase, eventually

CLAIM = {"cents": 70, "day": "2026-01-02"}


def setUpModule():
    global app
    app = load("mcp_app", "mcp.server", "uvicorn")


def with_client(url, use, **options):
    from mcp import Client

    async def main():
        async with Client(url, read_timeout_seconds=PATIENCE_S, **options) as client:
            return await use(client)

    return asyncio.run(main())


class OnCluster(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.home = Path(folder.name)
        for name in "mcp_app.py", "mcp_server.py":
            shutil.copy(Path(__file__).with_name(name), cls.home)
        flags = "--cpus=2", "--journal=tools.db", "--app=mcp_app.py"
        cls.cluster = Launched(cls.home, cls.addClassCleanup, *flags, nodes=1)
        cls.url = cls.serve("python", "mcp_server.py")
        cls.addClassCleanup(os.chdir, os.getcwd())
        os.chdir(cls.home)
        mobula.init()
        cls.addClassCleanup(mobula.shutdown)
        cls.counter = app.Counter.options(name="counter", restarts=5).remote()
        mobula.get(cls.counter.add.remote(0), timeout=PATIENCE_S)
        from mcp_bank import Bank

        cls.bank = Bank(cls.addClassCleanup)

    @classmethod
    def serve(cls, *command):
        """Starts a server in the folder of the cluster, and returns its URL."""
        path = cls.home / f"{command[0]}.log"
        with open(path, "w") as log:
            process = subprocess.Popen(
                command, cwd=cls.home, env=cls.cluster.variables, stdout=log, stderr=log
            )
        cls.addClassCleanup(process.wait, PATIENCE_S)
        cls.addClassCleanup(process.terminate)
        listening = re.compile(r"^listening on (http://[\d.:]+\d).*\n", re.MULTILINE)
        eventually(lambda: listening.search(path.read_text()) or process.poll() is not None)
        assert process.poll() is None, path.read_text()
        return f"{listening.search(path.read_text())[1]}/mcp"

    def call(self, tool, url=None, mode="auto", **arguments):
        result = with_client(url or self.url, lambda client: client.call_tool(tool, arguments), mode=mode)
        return result.content[0].text if result.is_error else result.structured_content

    def test_only_typed_methods_and_chosen_actions_are_listed(self):
        tools = {it.name: it for it in with_client(self.url, lambda client: client.list_tools()).tools}
        names = "Account_deposit Account_balance Account_echo counter_add counter_crash Counter_add"
        names += " counter_misreport"
        names += " refund_start refund_status case_start case_status case_signal_clerk case_cancel"
        self.assertCountEqual(tools, names.split())
        deposit = tools["Account_deposit"]
        self.assertIn("Adds money.", deposit.description)
        self.assertEqual(deposit.input_schema["required"], ["key"])
        self.assertEqual(deposit.input_schema["properties"]["cents"]["type"], "integer")
        safe = [name for name, it in tools.items() if it.annotations.read_only_hint]
        self.assertCountEqual(safe, ["Account_balance", "refund_status", "case_status"])

    def test_an_entity_answers_old_and_new_clients(self):
        self.assertEqual(self.call("Account_deposit", key="anna", cents=5), {"result": 5})
        self.assertEqual(self.call("Account_deposit", mode="legacy", key="anna"), {"result": 6})
        self.assertEqual(self.call("Account_echo", key_="anna", key="", json=CLAIM), {"result": CLAIM})
        self.assertIn("only upwards", self.call("Account_deposit", key="anna", cents=-1))
        self.assertRegex(self.call("Account_deposit", key="anna", cent=1), "invalid: cent: Extra")
        self.assertEqual(app.Account.at("anna").balance(), 6)

    def test_named_and_keyed_actors_answer(self):
        before = mobula.get(self.counter.add.remote(1), timeout=PATIENCE_S)
        self.assertEqual(self.call("counter_add", amount=2), {"result": before + 2})
        self.assertEqual([self.call("Counter_add", key=it, amount=3)["result"] for it in "aab"], [3, 6, 3])

    def test_a_workflow_is_started_signalled_and_cancelled(self):
        for id, cents in ("paid", 70), ("paid", 1), ("dear", 101), ("dropped", 1):
            self.assertEqual(self.call("case_start", id=id, input={**CLAIM, "cents": cents}), {"id": id})
        self.assertIsNone(self.call("case_status", id="paid")["output"])
        self.assertEqual(self.call("case_cancel", id="dropped"), {})
        for id in "paid", "dear":
            self.assertEqual(self.call("case_signal_clerk", id=id, value=True), {})
        app.refund.at("paid").result(PATIENCE_S)
        self.assertEqual(self.call("refund_status", id="paid")["output"], CLAIM)
        self.assertRaisesRegex(mobula.WorkflowFailed, "budget", app.refund.at("dear").result, PATIENCE_S)
        self.assertRaises(mobula.WorkflowCancelled, app.refund.at("dropped").result, PATIENCE_S)
        self.assertIn("WorkflowNotFound", self.call("refund_status", id="unknown"))

    def test_replicas_of_mobula_serve_reach_the_cluster(self):
        url = self.serve("mobula", "serve", "mcp_server.py:app", "--listen=0", "--replicas=2")
        for count, mode in enumerate(["auto", "legacy"], 1):
            self.assertEqual(self.call("Account_deposit", url, mode, key="served"), {"result": count})
        self.assertIn("result", self.call("counter_add", url, amount=0))
        self.assertEqual(self.call("refund_start", url, id="served", input=CLAIM), {"id": "served"})

    def test_only_listed_hosts_and_origins_are_served(self):
        def status(**headers):
            request = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
            accepted = "application/json, text/event-stream"
            return ask(
                self.url, "/mcp", request, Content_Type="application/json", Accept=accepted, **headers
            )[0]

        statuses = status(Host="tools.test"), status(Host="other.test"), status(Origin="http://other.test")
        self.assertEqual(statuses, (200, 421, 403))

    def start(self, id, tool, /, plan="", url=None, **arguments):
        (self.home / f"{id}.plan").write_text(plan)
        return app.caller.start(id, (url or self.url, tool, arguments))

    def test_a_lost_answer_leaves_a_call_in_doubt_unless_the_tool_is_safe_to_repeat(self):
        run = self.start("lost", "Account_deposit", "tools/call 502", key="lost")
        self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", run.result, PATIENCE_S)
        run = self.start("read", "Account_balance", "tools/call 502", key="lost")
        self.assertEqual(run.result(PATIENCE_S), {"result": 1})
        run = self.start("again", "refund_start", "tools/call 502", id="again", input=CLAIM)
        self.assertEqual(run.result(PATIENCE_S), {"id": "again"})
        self.assertEqual([(self.home / f"{id}.plan").read_text() for id in ("read", "again")], ["", ""])

    def test_an_actor_that_dies_in_a_call_leaves_it_in_doubt(self):
        run = self.start("crash", "counter_crash")
        self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", run.result, PATIENCE_S)

    def test_a_result_of_the_wrong_type_leaves_a_call_in_doubt(self):
        run = self.start("misreport", "counter_misreport")
        self.assertRaisesRegex(
            mobula.WorkflowStuck, "in doubt.*does not fit its type", run.result, PATIENCE_S
        )

    def pay(self, id, plan, url=None):
        self.bank.plans[id] = plan
        return self.start(id, "pay", url=url or self.bank.url, id=id)

    def test_no_error_after_the_effect_repeats_a_call_or_reports_it_as_not_done(self):
        # With -32020, the SDK would send the call again, and -32601 comes with the status 404.
        runs = [self.pay(f"after{plan}", plan) for plan in ("invalid", -32601, -32020, 400, 408, 409)]
        for run in [*runs, self.pay("after-old", "invalid", self.bank.old_url)]:
            with self.subTest(run.id):
                self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", run.result, PATIENCE_S)
                self.assertEqual(self.bank.payments[run.id], 1)

    def test_outside_a_workflow_only_a_call_that_has_not_run_is_fatal(self):
        from mcp import MCPError

        self.bank.plans.update(outside="invalid", slow="slow")
        self.assertRaises(MCPError, asyncio.run, mobula.mcp.call(self.bank.url, "pay", {"id": "outside"}))
        self.assertRaises(mobula.Fatal, asyncio.run, mobula.mcp.call(self.url, "absent"))
        slow = mobula.mcp.call(self.bank.url, "pay", {"id": "slow"}, timeout=0.3)
        self.assertRaises(TimeoutError, asyncio.run, slow)

    def test_a_refused_call_ends_the_retries_of_its_step_but_says_nothing_about_its_effect(self):
        once, plain = (app.enclosing.start(f"enclosing {it}", (self.url, it)) for it in (True, False))
        self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", once.result, PATIENCE_S)
        self.assertRaisesRegex(mobula.WorkflowFailed, "Fatal", plain.result, PATIENCE_S)

    def test_a_call_outlasts_its_session_and_may_take_two_rounds(self):
        for run in self.pay("expired", "expired", self.bank.old_url), self.pay("continued", "continued"):
            self.assertEqual((run.result(PATIENCE_S), self.bank.payments[run.id]), ({"cents": 5}, 1))
        self.assertNotIn("expired", self.bank.plans)

    def settle(self, run, value, status):
        self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", run.result, PATIENCE_S)
        command = "mobula", "flows", "--journal=tools.db", "settle", run.id, "--done", json.dumps(value)
        return "".join(self.cluster.run(*command, status=status))

    def test_a_call_is_settled_with_the_value_of_the_tool_or_with_the_whole_result(self):
        wrapped = self.start("wrapped", "Account_deposit", "tools/call 502", key="settled")
        plain, whole, null, unfit = (self.pay(it, "invalid") for it in ("plain", "whole", "null", "unfit"))
        values = 7, {"cents": 7}, {"content": [], "structuredContent": {"cents": 8}}, None, {"cents": "many"}
        # Each command waits for the node's next look at the journal.
        with ThreadPoolExecutor(5) as pool:
            outputs = list(
                pool.map(self.settle, [wrapped, plain, whole, null, unfit], values, [0, 0, 0, 1, 1])
            )
        for run, output in zip([null, unfit], outputs[3:]):
            self.assertIn("cannot be taken as a value of the tool 'pay'", output)
            self.assertEqual(run.status().status, "stuck")
        eventually(lambda: all(it.status().status == "completed" for it in (wrapped, plain, whole)))
        results = [it.result(PATIENCE_S) for it in (wrapped, plain, whole)]
        self.assertEqual(results, [{"result": 7}, {"cents": 7}, {"cents": 8}])
        self.assertEqual([self.bank.payments[it.id] for it in (plain, whole, null, unfit)], [1] * 4)

    def test_a_call_that_has_not_arrived_is_repeated_or_fails_without_doubt(self):
        run = self.start("busy", "Account_deposit", "tools/list 503 tools/call 429", key="busy")
        self.assertEqual(run.result(PATIENCE_S), {"result": 1})
        self.assertEqual((self.home / "busy.plan").read_text(), "")
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            failing = {
                "ConnectError": self.start("away", "any", url=f"http://127.0.0.1:{closed.getsockname()[1]}"),
                "answers 401": self.start("denied", "Account_deposit", "tools/call 401", key="busy"),
                "not taken": self.start("full", "Account_deposit", "tools/call 429 " * 2, key="busy"),
                "no tool 'absent'": self.start("absent", "absent"),
            }
            for text, run in failing.items():
                self.assertRaisesRegex(mobula.WorkflowFailed, text, run.result, PATIENCE_S)
            # The server may also go away between the two steps.
            from mobula._mcp.client import Call

            call = Call(f"http://127.0.0.1:{closed.getsockname()[1]}", "any", {}, {}, PATIENCE_S)
            self.assertIsNone(asyncio.run(call.send_once()))
        self.assertEqual(app.Account.at("busy").balance(), 1)

    def test_the_error_of_a_tool_is_a_result_in_and_outside_workflows(self):
        self.assertIn(
            "only upwards", self.start("down", "Account_deposit", key="a", cents=-1).result(PATIENCE_S)
        )
        result = asyncio.run(mobula.mcp.call(self.url, "Account_deposit", {"key": "a", "cents": -1}))
        self.assertTrue(result.is_error)


class Mistakes(TestCase):
    def test_options_that_cannot_act_are_refused(self):
        offer = mobula.mcp.offer
        self.assertRaisesRegex(TypeError, "`cancel` does not act", offer, app.Account, cancel=True)
        self.assertRaisesRegex(TypeError, "`actor` does not act", offer, app.refund, actor="a")
        self.assertRaisesRegex(ValueError, "'untyped' is not among", offer, app.Account, methods=["untyped"])
        self.assertRaisesRegex(TypeError, "no form in JSON", offer, app.refund, signals={"a": socket.socket})
        self.assertRaisesRegex(TypeError, "need its types", offer, mobula.Workflow("elsewhere/1"))
        self.assertRaisesRegex(ValueError, "two tools", mobula.mcp.app, app.refund, app.refund)
        self.assertRaisesRegex(TypeError, "list of strings", mobula.mcp.app, app.refund, hosts="a.test")

    def test_a_missing_library_names_the_extra(self):
        program = "import sys; sys.modules['mcp'] = None; from mobula import *; import mobula"
        done = self.run_program(f"{program}; dir(mobula); mobula.mcp")
        self.assertRegex(done.stderr, r"ImportError: .*pip install 'mobula\[mcp\]'")
