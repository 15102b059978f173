"""Nodes run the services that they are told to, each from its own files."""

import json
import os
import re
import socket
import sys
from unittest import mock
from urllib.request import urlopen

import postgres
from declaring import WithPods, free_port, succeeds
from served import ask

from support import PATIENCE_S, Launched, eventually, post

MODEL = """
class Model:
    def __init__(self):
        assert {version}, "the weights are broken"

    def version_{version}(self):
        return {version}
"""
PRICED = """
import mobula

class Model:
    def __init__(self):
        self.prices = mobula.lookup("prices")

    def prices_of_all(self):
        return mobula.get(self.prices.copy.remote())
"""
DISK = """
import mobula, threading
# A trial must not wait for it.
threading.Thread(target=threading.Event().wait).start()

@mobula.actor(labels=["disk=big"])
class Disk:
    def __init__(self):
        {}

    def size(self):
        return 7
"""
STOCKED = """
import mobula

class Model:
    def __init__(self):
        self.stock = mobula.lookup("stock")

    def add(self):
        try:
            return mobula.get(self.stock.add_1.remote())
        except mobula.ActorDiedError:
            return "absent"
"""
HEAVY = """
from fastapi import FastAPI

weights = b"w" * ({mebibytes} << 20)
app = FastAPI()
app.post("/size")(lambda: len(weights) >> 20)
"""
SUMS = """
import mobula

@mobula.workflow("double/1")
async def double(flow: mobula.Flow, number: int) -> int:
    return 2 * number
"""
ORDERS = """
import mobula

@mobula.workflow("order/1")
async def order(flow: mobula.Flow) -> None:
    raise KeyError("a mistake in the code")
"""
STOCK = """
import mobula

@mobula.actor(checkpoint=True, {options})
class Stock:
    def __init__(self, unit):
        assert {version}, "the constructor is broken"
        self.count, self._unit = 0, unit

    def __getstate__(self):
        return {{"count": self.count}}

    def add_{version}(self):
        self.count += 1
        return f"{{self.count}} {{self._unit}}"

stock = Stock.spec("of version {version}")
"""

QUOTA = """
import mobula

@mobula.actor(checkpoint=True)
class Quota:
    def __init__(self, limit, burst, users, fresh={limit}, used=0):
        self.limit, self.burst_bytes, self.users, self.used = limit, burst * 1024, users, used
        self.fresh_{limit} = fresh
        mobula.every(3600, self.reset)

    def take(self):
        self.used += 1
        return f"{{self.used}} of {{self.limit}}"

    def reset(self):
        self.used = 0

    def plan(self):
        mobula.after(0, self.take)
        mobula.after(3600, self.take).cancel()
        mobula.after(3600, self.reset)
        mobula.every(3600, self.reset)

quota = Quota.spec({limit}, burst={limit}00, users={{"anna", "ben", "cleo", "dan"}})
"""


class Declared(WithPods):
    def start_version(self, version, *flags, settings="", **variables):
        declaration = f"--serve=model.py:Model --listen {self.port} {settings}"
        return self.start_pod({"model.py": MODEL.format(version=version)}, declaration, *flags, **variables)

    def version(self, number):
        return post(f"http://127.0.0.1:{self.port}/version_{number}")

    def is_closed(self):
        return not succeeds(lambda: socket.create_connection(("127.0.0.1", self.port)).close() or True)

    # TY-1, DK-2, DK-3
    def test_a_service_follows_the_files_of_its_nodes_and_a_broken_node_stays_out(self):
        first = self.start_version(1).ready()
        self.assertEqual(self.version(1), 1)

        broken, second = self.start_version(0), self.start_version(2)
        self.assertEqual(broken.process.wait(PATIENCE_S), 1)
        self.assertRegex(broken.log, "(?s)weights are broken.*does not join")
        service = self.listed(second.ready())
        versions = [(it["nodes"], it["ready"]) for it in service["declared"]]
        self.assertEqual((service["version"], versions), (2, [([second.name], 0), ([first.name], 1)]))
        self.assertEqual(self.version(1), 1)

        first.drain()
        eventually(lambda: succeeds(lambda: self.version(2)) == 2)
        refusal = self.run_in(second, "mobula", "services", "rollback", "Model", status=1)
        self.assertIn("kubectl rollout undo", refusal)

        other = self.start_pod({}).ready()
        second.drain()
        self.assertTrue(self.is_closed())
        self.assertIn("no service runs", self.run_in(other, "mobula", "services"))

    # DK-1
    def test_a_declaration_replaces_what_was_started_or_changed_by_hand(self):
        plain = self.start_pod({"model.py": MODEL.format(version=1)}).ready()
        self.run_in(plain, "mobula", "serve", "model.py:Model", f"--listen={self.port}", "--detach")
        (tokens := self.folder / "tokens").write_text("a-long-secret-token")
        first = self.start_version(2, "--no-trial", settings=f"--tokens {tokens}").ready()
        plain.drain()

        def answers(version, token="a-long-secret-token"):
            url, path = f"http://127.0.0.1:{self.port}", f"/version_{version}"
            return ask(url, path, {}, authorization=f"Bearer {token}").status

        eventually(lambda: answers(2) == 200)
        self.assertEqual(answers(2, "another"), 401)

        (first.home / "next.py").write_text(MODEL.format(version=3))
        shown = self.run_in(first, "mobula", "services", "update", "Model", "next.py:Model")
        self.assertIn("runs code that was sent by hand", shown)
        self.assertEqual(answers(3), 200)
        self.run_in(first, "mobula", "services", "rollback", "Model")
        self.assertEqual(answers(2), 200)

        self.run_in(first, "mobula", "services", "update", "Model", "next.py:Model", "--canary=0.5")
        second = self.start_version(4, "--no-trial").ready()
        self.assertIsNone(self.listed(second)["canary"])

        # A release can differ in files that its version does not cover.
        self.run_in(first, "mobula", "services", "update", "Model", "next.py:Model")
        eventually(lambda: "has been changed by hand" in second.log)
        first.drain()
        third = self.start_version(4, "--no-trial").ready()
        self.assertEqual(answers(3), 200)
        second.drain()
        eventually(lambda: answers(4) == 200)
        self.assertFalse(self.listed(third)["is_changed_by_hand"])

    def test_a_node_whose_declaration_fits_nowhere_is_not_ready_and_a_full_one_is_updated(self):
        first = self.start_version(1, "--no-trial", "--gpus=1", settings="--gpus 1").ready()
        self.run_in(first, "mobula", "services", "update", "Model", "model.py:Model")
        second = self.start_version(2, "--no-trial", settings="--label typo")
        eventually(lambda: "has the labels and the size" in self.run_in(first, "mobula", "services"))
        self.assertIsNone(succeeds(lambda: second.get("/readyz") or True))

    def test_a_service_that_does_not_start_is_listed_and_counted_with_its_cause(self):
        pod = self.start_version(0, "--no-trial", MOBULA_LOG_FORMAT="json")
        eventually(lambda: "cannot apply the declaration" in pod.log)
        record = json.loads(next(line for line in pod.log.splitlines() if "cannot apply" in line))
        self.assertEqual((record["level"], record["service"]), ("ERROR", "Model"))
        self.assertRegex(
            self.run_in(pod, "mobula", "services"), "does not run on node-0: .*weights are broken"
        )
        eventually(lambda: 'mobula_serve_down{service="Model"} 1' in pod.get("/metrics"))
        for metric in "mobula_certificate_expiry_seconds", "mobula_memory_guard_kills_total":
            eventually(lambda metric=metric: metric in pod.get("/metrics"))
        self.assertIsNone(succeeds(lambda: pod.get("/readyz") or True))

    def test_a_declared_actor_follows_the_files_of_its_nodes_and_refuses_other_options(self):
        def start(version, options=""):
            files = {"stock.py": STOCK.format(version=version, options=options)}
            return self.start_pod(files, "--actor=stock.py:stock")

        def add(pod, version):
            call = f"import mobula; print(mobula.get(mobula.lookup('stock').add_{version}.remote()))"
            return self.run_in(pod, sys.executable, "-c", call).strip()

        first = start(1).ready()
        broken, second = start(0), start(2).ready()
        self.assertEqual(broken.process.wait(PATIENCE_S), 1)
        self.assertRegex(broken.log, "(?s)constructor is broken.*does not join")
        self.assertEqual(add(second, 1), "1 of version 1")
        first.drain()
        self.assertEqual(add(second, 2), "2 of version 2")
        self.assertNotIn("has changed", second.log)

        third = start(2, "cpus=0.5, retries=1")
        eventually(lambda: "another value of `retries`:" in third.log)
        eventually(lambda: third.why_not_ready() == "not ready: the actor stock does not start\n")
        self.run_in(second, sys.executable, "-c", "import mobula; mobula.kill(mobula.lookup('stock'))")
        self.assertEqual(add(third.ready(), 2), "1 of version 2")

    # TD-1, UP-1
    def test_a_deploy_changes_the_demands_of_a_declared_actor_unless_no_node_could_hold_it(self):
        def start(cpus, cores=4):
            files = {"stock.py": STOCK.format(version=1, options=f"cpus={cpus}")}
            return self.start_pod(files, "--actor=stock.py:stock", f"--cpus={cores}")

        def add():
            return post(f"http://127.0.0.1:{self.port}/add")

        def reserved():
            source = "import mobula; print(sum(n['cpus'] - n['free_cpus'] for n in mobula.status()['nodes']))"
            return float(self.run_in(caller, sys.executable, "-c", source))

        first = start(2).ready()
        service = f"--serve=model.py:Model --listen {self.port} --cpus 0"
        caller = self.start_pod({"model.py": STOCKED}, service, "--no-trial").ready()
        raised = start(3).ready()
        self.assertEqual((add(), reserved()), ("1 of version 1", 2))
        first.drain()
        eventually(lambda: reserved() == 3)
        self.assertEqual(add(), "2 of version 1")

        too_large = start(500)
        eventually(lambda: "the size for the actor stock: it needs 500 CPU" in too_large.log)
        eventually(lambda: too_large.why_not_ready() == "not ready: the actor stock does not start\n")
        self.assertEqual((add(), reserved()), ("3 of version 1", 3))
        too_large.drain()

        rolled_back = start(2).ready()
        raised.drain()
        eventually(lambda: reserved() == 2)

        # This node is too small for the demand that the actor has until the other one has left.
        start(1, cores=1).ready()
        rolled_back.drain()
        eventually(lambda: reserved() == 1)
        self.assertEqual(add(), "4 of version 1")

    def test_a_new_actor_is_left_to_a_later_node_that_fits_and_is_tried_there(self):
        def start(*flags, constructor="pass"):
            return self.start_pod({"disk.py": DISK.format(constructor)}, "--actor=disk.py:Disk", *flags)

        self.start_pod({}).ready()
        early = start()
        eventually(lambda: "needs the label disk=big" in early.log)
        old = self.start_pod({}, "--label=disk=big").ready()
        early.ready()
        old.drain()
        broken = start("--label=disk=big", constructor="1 / 0")
        eventually(lambda: "cannot be constructed here" in broken.log)
        fitting = start("--label=disk=big").ready()
        source = "import mobula; print(mobula.get(mobula.lookup('Disk').size.remote()))"
        self.assertEqual(self.run_in(fitting, sys.executable, "-c", source).strip(), "7")

    def test_a_cold_start_tries_a_service_once_and_its_handle_follows_the_name_of_a_declared_actor(self):
        def start(options, *flags):
            files = {"model.py": STOCKED, "stock.py": STOCK.format(version=1, options=options)}
            return self.start_pod(files, "--actor=stock.py:stock", *flags)

        def add():
            return post(f"http://127.0.0.1:{self.port}/add")

        def kill():
            self.run_in(first, sys.executable, "-c", "import mobula; mobula.kill(mobula.lookup('stock'))")

        first = start("", f"--serve=model.py:Model --listen {self.port}").ready()
        before_joining = first.log.partition("tried after this node has joined")[0]
        self.assertNotIn("Traceback", before_joining)
        self.assertEqual([add(), add()], ["1 of version 1", "2 of version 1"])
        kill()
        start("cpus=0.5").ready()
        self.assertEqual(add(), "1 of version 1")
        kill()
        self.assertEqual(add(), "absent")
        start("").ready()
        self.assertEqual(add(), "1 of version 1")

    # DK-2
    def test_a_node_is_not_ready_if_its_application_outgrows_its_memory_but_is_if_it_is_full(self):
        def start(mebibytes, port, *flags):
            files = {"heavy.py": HEAVY.format(mebibytes=mebibytes), "model.py": MODEL.format(version=1)}
            service = f"--serve=heavy.py:app --listen {port} --memory 200MiB --cpus 1"
            return self.start_pod(files, service, "--cpus=1", *flags)

        first, second = start(1, port := free_port()).ready(), start(250, port)
        eventually(lambda: second.why_not_ready() == "not ready: the service heavy does not start\n")
        self.assertRegex(self.run_in(first, "mobula", "services"), "does not run on node-1: .* memory")
        self.assertEqual(post(f"http://127.0.0.1:{port}/size"), 1)
        second.drain()

        # Its port becomes free only after another service has taken its core.
        with socket.create_server(("127.0.0.1", 0)) as taken:
            full = start(2, taken.getsockname()[1], f"--serve=model.py:Model --listen {self.port} --cpus 1")
            eventually(lambda: succeeds(lambda: self.version(1)))
        self.assertIn("no room to try a replica", full.ready().log)

    def test_a_move_warns_of_the_timers_that_it_drops_and_of_changed_arguments_that_have_no_effect(self):
        def start(limit):
            return self.start_pod({"quota.py": QUOTA.format(limit=limit)}, "--actor=quota.py:quota").ready()

        def call(pod, method):
            source = f"import mobula; print(mobula.get(mobula.lookup('quota').{method}.remote()))"
            return self.run_in(pod, sys.executable, "-c", source).strip()

        def warnings(pod):
            return re.findall(r"WARN .* warning: (a move .*? for `\w+`|the argument `\w+`)", pod.log)

        first, second = start(1000), start(5)
        call(first, "plan")
        self.assertEqual(call(first, "take"), "2 of 1000")
        first.drain()
        self.assertEqual(call(second, "take"), "3 of 1000")
        third = start(5)
        second.drain()
        self.assertEqual(call(third, "take"), "4 of 1000")
        self.assertEqual(warnings(first), ["a move of Quota drops 2 timers for `reset`"])
        self.assertEqual(warnings(second), ["the argument `limit`", "the argument `burst`"])
        self.assertEqual(warnings(third), [])

    def test_a_port_is_not_shared_with_another_cluster(self):
        self.start_version(1, "--no-trial").ready()
        self.seeds.clear()
        stranger = self.start_version(2, "--no-trial")
        eventually(lambda: "another program or cluster listens there" in stranger.log)
        self.assertEqual({self.version(1) for _ in range(20)}, {1})

    def test_a_trial_reaches_the_actors_of_the_cluster_and_a_death_is_printed(self):
        first = self.start_pod({}).ready()
        create = "import mobula; mobula.actor(list, name='prices', detached=True).remote([3, 4])"
        self.run_in(first, sys.executable, "-c", create)
        second = self.start_pod({"model.py": PRICED}, f"--serve=model.py:Model --listen {self.port}").ready()
        self.assertNotIn("does not count", second.log)
        self.assertEqual(post(f"http://127.0.0.1:{self.port}/prices_of_all"), [3, 4])
        second.process.kill()
        eventually(lambda: f"the node {second.name} has died" in first.log)

    def test_a_node_serves_while_its_database_is_away_but_not_if_that_refuses_it(self):
        url, _, socket_folder = postgres.start(self.addCleanup).rpartition("host=")
        files = {"model.py": MODEL.format(version=1), "sums.py": SUMS}
        flags = ["--app=sums.py", "--no-trial", f"--serve=model.py:Model --listen {self.port}"]
        pod = self.start_pod(files, *flags, f"--journal={url}host={self.folder}/database").ready()
        self.assertEqual(self.version(1), 1)
        eventually(lambda: "wait for the journal" in pod.log)
        eventually(lambda: "mobula_durable_journal_up 0" in pod.get("/metrics"))

        (self.folder / "database").symlink_to(socket_folder)
        run = "import sums; print(sums.double.start('first', 21).result())"
        self.assertEqual(self.run_in(pod, sys.executable, "-c", run), "42\n")

        astray = self.start_pod(files, *flags, f"--journal={url}host={self.folder}/typo")
        self.assertEqual(astray.process.wait(PATIENCE_S), 1)

        self.assertIn("mobula_durable_workflows_failed_total 0", pod.get("/metrics"))

        stranger = url.replace("user=test", "user=stranger")
        refused = self.start_pod(files, *flags, f"--journal={stranger}host={socket_folder}")
        self.assertEqual(refused.process.wait(PATIENCE_S), 1)
        self.assertIn("stranger", refused.log)

    def test_the_page_of_a_service_has_charts_by_route_and_whole_errors(self):
        source = "class Model:\n    def score(self, x: int):\n        assert x, 'x' * 3000 + 'the end'"
        (self.folder / "model.py").write_text(source)
        cluster = Launched(
            self.folder, self.addCleanup, f"--serve=model.py:Model --listen {self.port}", nodes=1
        )
        url = f"http://127.0.0.1:{self.port}"
        eventually(lambda: succeeds(lambda: ask(url, "/score", {"x": 1}).status == 200))
        self.assertEqual(ask(url, "/score", {"x": 0}).status, 500)
        eventually(lambda: "the end" in cluster.page("entry?name=Model"))
        sections = json.loads(cluster.page("entry?name=Model"))["sections"]
        charts = {it["title"]: it["value"] for section in sections for it in section.get("charts", ())}
        self.assertEqual((charts["/score: requests"], charts["/score: errors"]), ("2", "1"))
        printed = cluster.run("mobula", "logs", "--json", "--since=5m", "--level=error")[0]
        (record,) = map(json.loads, printed.splitlines())
        self.assertRegex(record["message"], "(?s)Traceback.*the end")
        self.assertEqual(cluster.run("mobula", "logs", "--since=2999-01-01T00:00:00Z")[0], "")

    def test_mobula_run_starts_what_a_file_declares_and_mobula_check_tries_it(self):
        (self.folder / "model.py").write_text(MODEL.format(version=1))
        (self.folder / "stock.py").write_text(STOCK.format(version=1, options=""))
        (self.folder / "cluster.toml").write_text(
            f"name = 'shop'\nargs = ['--python', '{sys.executable}']\nactors = ['stock.py:stock']\n"
            f"[[service]]\ntarget = 'model:Model'\nlisten = {self.port}\n"
        )
        self.start("run", "-n1", "--dashboard=0", "-f", "cluster.toml", cwd=self.folder)
        eventually(lambda: succeeds(lambda: self.version(1)) == 1)
        check = self.start("check", "-f", "cluster.toml", cwd=self.folder, log="actors")
        self.assertEqual(check.wait(PATIENCE_S), 0)
        self.assertIn("unchecked: Python actor stock: ", (self.folder / "actors").read_text())

        (self.folder / "model.py").write_text(MODEL.format(version=0))
        check = self.start("check", "-f", "cluster.toml", cwd=self.folder, log="check")
        self.assertEqual(check.wait(PATIENCE_S), 2)
        self.assertIn("the weights are broken", (self.folder / "check").read_text())

    def test_a_metric_counts_the_stuck_workflows_of_an_app_until_they_are_cancelled(self):
        (self.folder / "orders.py").write_text(ORDERS)
        flags = ["--app=orders.py", "--journal=orders.db", f"--python={sys.executable}"]
        with mock.patch.dict(os.environ, MOBULA_PROBES=f"127.0.0.1:{self.port}"):
            cluster = Launched(self.folder, self.addCleanup, *flags, nodes=1)

        def is_counted(number):
            with urlopen(f"http://127.0.0.1:{self.port}/metrics") as answer:
                return f"mobula_durable_stuck {number}" in answer.read().decode().splitlines()

        cluster.python("import orders; orders.order.start('a'); orders.order.start('b')")
        eventually(lambda: is_counted(2))
        cluster.run("mobula", "flows", "cancel", "a")
        eventually(lambda: is_counted(1))
