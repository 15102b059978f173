"""A replay does what the first run did, or the difference is reported."""

import asyncio
import itertools
import json
import logging
import random
import socket
import subprocess
import sys
import uuid
from dataclasses import dataclass, field
from random import random as draw
from unittest.mock import patch
from uuid import uuid4

import mobula
from mobula._durable.step_errors import lost_class, record_of, step_failure
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, TestCase

log = logging.getLogger("shop")
counter = itertools.count()


class Declined(Exception):
    pass


@dataclass
class Order:
    id: uuid.UUID = field(default_factory=uuid4)


@mobula.workflow("lucky/1")
async def lucky(flow: mobula.Flow) -> list[str]:
    drawn = []
    for _ in range(2):
        values = [flow.uuid(), flow.random(), uuid4(), Order().id, draw(), random.gauss(0, 1)]
        drawn += map(str, values)
        log.warning("asking")
        assert await flow.step(list, drawn) == drawn
    random.seed(7)
    await flow.sleep(60)
    assert random.random() == random.Random(7).random()
    return drawn


@mobula.workflow("counting/1")
async def counting(flow: mobula.Flow) -> None:
    await flow.step(abs, next(counter))


@mobula.workflow("calling/1")
async def calling(flow: mobula.Flow, port: int) -> None:
    socket.create_connection(("127.0.0.1", port)).close()


@mobula.workflow("patient/1")
async def patient(flow: mobula.Flow) -> str:
    try:
        return await asyncio.wait_for(flow.signal("answer", str), 10)
    except asyncio.TimeoutError:
        return "late"


class CrashTests(TestCase):
    def test_random_values_repeat_in_each_replay_and_log_lines_do_not(self):
        drawn = []
        with self.assertLogs(log) as logs:
            points = mobula.CrashTest(lucky).run(lambda run: drawn.extend(run.result))
        self.assertEqual(len(set(drawn)), len(drawn))
        self.assertEqual(uuid.UUID(drawn[0]).version, 4)
        # Each execution logs two lines. One more follows a crash that has lost the commit after a line.
        executions = len(drawn) // 12
        self.assertGreater(points, 5)
        self.assertIn(len(logs.output) - 2 * executions, range(3))
        self.assertNotEqual(uuid4(), uuid4())

    def test_other_arguments_and_a_network_call_fail_a_crash_test(self):
        with self.assertRaisesRegex(AssertionError, r'step 1, "abs" \(.*\), has other arguments'):
            mobula.CrashTest(counting).run(id)
        with socket.create_server(("127.0.0.1", 0)) as server:
            test = mobula.CrashTest(calling, server.getsockname()[1])
            words = r"uses the network between steps \(test_workflow_differences.py:\d+\)"
            self.assertRaisesRegex(AssertionError, words, test.run, id)
            server.setblocking(False)
            self.assertRaises(BlockingIOError, server.accept)

    def test_a_class_of_exceptions_that_has_lost_its_name_is_noticed(self):
        record = record_of(Declined())
        self.assertIsNone(lost_class(record))
        with patch.dict(globals(), Declined=None):
            self.assertEqual(lost_class(record), f"{__name__}:Declined")

    def test_an_exception_without_a_name_of_its_own_keeps_all_its_bases(self):
        class Local(Declined, KeyError):
            pass

        failure = step_failure("no funds", "pay", False, record_of(Local()))
        for kind in mobula.StepFailed, Declined, KeyError:
            self.assertIsInstance(failure, kind)

    def test_a_signal_that_is_in_time_beats_a_timeout_through_every_crash(self):
        for seconds, expected in (8, "yes"), (12, "late"):
            test = mobula.CrashTest(patient).signal(seconds, "answer", "yes")
            test.run(lambda run, expected=expected: self.assertEqual(run.result, expected))


APP = """
import json, sys
import mobula

def mail(name: str) -> str:
    print("mailing", name, file=sys.stderr)
    return name

def fax() -> None:
    pass

async def notify(flow: mobula.Flow, name: str) -> list[str]:
    print("notifying", name)
    sent = await flow.step(mail, NAME)
    if name == "faxed":
        FAX
    await flow.signal("read")
    return [sent]

lenient = mobula.workflow("lenient/1")(notify)
strict = mobula.workflow("strict/1", strict=True)(notify)
KIND

if __name__ == "__main__":
    runs = [(lenient, "ben"), (lenient, "anna"), (lenient, "faxed"), (strict, "carl")]
    if sys.argv[1] == "check":
        sys.exit(print(json.dumps(mobula.check_workflows("shop.db"))))
    mobula.init(journal="shop.db", cpus=1)
    if sys.argv[1] == "begin":
        for workflow, name in [*runs, (rare, "rare")]:
            run = workflow.start(name, name)
            while run.status().status != "waiting":
                pass
    else:
        for workflow, name in runs:
            run = workflow.at(name)
            run.signal("read")
            while (status := run.status()).status not in ("stuck", "completed"):
                pass
            print(json.dumps([*status, run.info().warnings]))
    mobula.shutdown()
"""
FIRST = {"NAME": "name", "FAX": "await flow.step(fax)", "KIND": 'rare = mobula.workflow("rare/1")(notify)'}
EDITED = {"NAME": 'name.upper() if name in ("ben", "carl") else name', "FAX": "pass", "KIND": ""}
STUCK = "{}\ntake what varies from a step or from `flow`, or deploy the code that began it"

STORING_APP = """
import socket, sys
import mobula

@mobula.entity("account")
class Account:
    cents: int = 0

    def open(self) -> None:
        self.cents = 500
        mobula.tx().remind("renewal", 86_400, self.renew)

    def renew(self) -> None:
        pass

@mobula.workflow("billing/1")
async def billing(flow: mobula.Flow) -> None:
    pass

@mobula.workflow("calling/1")
async def calling(flow: mobula.Flow, port: int) -> None:
    socket.create_connection(("127.0.0.1", port)).close()
    await flow.signal("answer")

if __name__ == "__main__":
    mobula.init(journal="shop.db", cpus=1)
    billing.schedule("yearly", "0 3 1 7 *")
    Account.at("anna").open()
    run = calling.start("call", int(sys.argv[1]))
    while run.info().status != "waiting":
        pass
    mobula.shutdown()
"""


class Deploys(TestCase):
    def deploy(self, parts):
        source = APP
        for name, text in parts.items():
            source = source.replace(name, text)
        (self.folder / "shop.py").write_text(source)

    def run_in_folder(self, *command, status=0):
        options = {"cwd": self.folder, "capture_output": True, "text": True, "timeout": PATIENCE_S}
        ended = subprocess.run(command, **options)
        self.assertEqual(ended.returncode, status, ended.stdout + ended.stderr)
        return ended

    def check(self, *flags, status):
        flags = ["--app=shop.py", f"--python={sys.executable}", *flags]
        return self.run_in_folder(find_binary(), "check", *flags, status=status)

    def test_a_check_covers_schedules_timers_and_states_and_calls_no_server(self):
        def findings(*edits):
            source = STORING_APP
            for old, new in edits:
                source = source.replace(old, new)
            (self.folder / "shop.py").write_text(source)
            return self.check("--journal=shop.db", status=1).stdout.splitlines()

        (self.folder / "shop.py").write_text(STORING_APP)
        server = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(server.close)
        self.run_in_folder(sys.executable, "shop.py", str(server.getsockname()[1]))
        server.accept()[0].close()

        network, schedule, timer = findings(("billing/1", "billing/2"), ("renew", "prolong"))
        self.assertIn("it would differ: its code uses the network between steps", network)
        self.assertRegex(schedule, 'billing/1: .* no code for those that the schedule "yearly" starts')
        self.assertRegex(timer, 'entities of account: 1 of 1 .* "anna": .* timer calls `renew`')
        _, state = findings(("cents", "balance"))
        self.assertRegex(state, '"anna": the stored state .*`cents`')
        server.setblocking(False)
        self.assertRaises(BlockingIOError, server.accept)

    def test_a_check_names_the_runs_that_an_edit_breaks_and_the_deploy_agrees(self):
        self.deploy(FIRST)
        self.assertIn("no such file", self.check("--journal=shop.db", status=2).stderr)
        self.assertIn("notifying ben", self.run_in_folder(sys.executable, "shop.py", "begin").stderr)
        self.assertEqual(self.check("--journal=shop.db", status=0).stdout, "")

        self.deploy(EDITED)
        stored = (self.folder / "shop.db").read_bytes()
        other_arguments = 'step 1, "mail" (shop.py:14), has other arguments than in its first run'
        self.assertEqual(
            json.loads(self.run_in_folder(sys.executable, "shop.py", "check").stdout),
            [
                'workflows of rare/1: the new program has no code for 1 open, such as "rare"',
                f'workflow "ben" of lenient/1: it would differ: {other_arguments}',
                'workflow "faxed" of lenient/1: it would be stuck: its code has changed: '
                'step 2 was "fax" (shop.py:16) and is now signal "read" (shop.py:17)',
                f'workflow "carl" of strict/1: it would be stuck: {other_arguments}',
            ],
        )
        self.assertEqual((self.folder / "shop.db").read_bytes(), stored)

        self.deploy({**EDITED, "FAX": 'await flow.retired("fax")'})
        self.check("--journal=shop.db", "--accept=other arguments", status=1)
        self.check("--journal=shop.db", "--accept=other arguments", "--accept=rare/1", status=0)
        ended = self.run_in_folder(sys.executable, "shop.py", "finish")
        self.assertEqual(
            [json.loads(line) for line in ended.stdout.splitlines()],
            [
                ["completed", f"warning: {other_arguments}", ["ben"], [other_arguments]],
                ["completed", "", ["anna"], []],
                ["completed", "", ["faxed"], []],
                ["stuck", STUCK.format(other_arguments), None, []],
            ],
        )
        self.assertIn(other_arguments, ended.stderr)
        self.assertNotRegex(ended.stderr, "notifying|mailing")
