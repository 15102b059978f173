"""The pages behind tasks, services and jobs of a Python cluster, and `mobula serve` on that cluster."""

import json
import os
import re
import signal
import sys
from unittest import mock
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import urlopen

import mobula
from declaring import WithPods, free_port
from served import ask

from support import PATIENCE_S, Launched, TestCase, eventually, get, post

SERVED = """
import os
import helper

class Cards:
    def __init__(self, offset: int):
        self.offset = offset

    def look(self, n: int):
        return [n + self.offset + helper.BONUS, os.getppid(), os.environ["CUDA_VISIBLE_DEVICES"]]
"""


class Dashboard(TestCase):
    def launch(self, *flags, nodes):
        self.cluster = Launched(self.folder, self.addCleanup, *flags, nodes=nodes)

    def join(self, nodes):
        self.launch(nodes=nodes)
        with mock.patch.dict(os.environ, MOBULA_STATE=str(self.folder / ".mobula")):
            mobula.init()
        self.addCleanup(mobula.shutdown)

    def sections(self, page):
        return json.loads(self.cluster.page(page))["sections"]

    def rows(self, name, title):
        """Returns a table on the page of a name, with a dict for each row."""
        tables = [it for it in self.sections(f"entry?name={quote(name)}") if it.get("title") == title]
        return [
            {column["text"]: cell["text"] for column, cell in zip(table["columns"], row)}
            for table in tables
            for row in table["rows"]
        ]

    def bars(self, page):
        lanes = [lane for section in self.sections(page) for lane in section.get("lanes", [])]
        return [(lane["name"], bar["details"]) for lane in lanes for bar in lane["bars"]]

    def test_the_timeline_has_running_failed_and_short_tasks_even_after_their_script(self):
        self.join(nodes=2)
        gate = self.folder / "gate"

        def square(n):
            return n * n

        def wait():
            eventually(gate.exists)

        def divide():
            return 1 / 0

        get([mobula.task(square).remote(n) for n in range(500)])
        self.assertRaises(ZeroDivisionError, get, mobula.task(divide).remote())
        waiting = mobula.task(wait).remote()
        eventually(lambda: any("wait: 1 run running" in text for _, text in self.bars("tasks")))
        gate.touch()
        get(waiting)
        counter = mobula.actor(type("Counter", (), {"add": lambda _: None})).remote()
        for _ in range(300):
            get(counter.add.remote())
        mobula.shutdown()
        eventually(lambda: not any("running" in text for _, text in self.bars("tasks")))

        bars = self.bars("tasks")
        self.assertTrue(all(re.fullmatch(r"node-[12], process \d+", lane) for lane, _ in bars), bars)
        runs = {}
        for _, text in bars:
            name, count, outcome = re.search(r"(\w+): (\d+) runs? (\w+)", text).groups()
            runs[name, outcome] = runs.get((name, outcome), 0) + int(count)
        done = {"square": 500, "wait": 1, "Counter": 1, "add": 300}
        self.assertEqual(runs, {("divide", "failed"): 1, **{(name, "done"): n for name, n in done.items()}})
        ((_, failed),) = self.bars("tasks?search=divide")
        self.assertRegex(self.cluster.run("mobula", "why", failed.split(":")[0])[0], r"process \d+ +x{60}")

    def test_the_pages_have_the_names_of_the_user_and_none_of_mobula(self):
        class Scorer:
            def of(self, n: int):
                return n

        class Mailer:
            def send(self):
                print("the mail server refuses us", flush=True)

            def crash(self):
                os._exit(3)

        self.join(nodes=2)
        for name in ("api", "rank"):
            mobula.serving.start(Scorer, name=name, listen=0, detached=True)
        mailer = mobula.actor(Mailer).options(name="mailer", detached=True, restarts=3).remote()
        self.assertRaises(mobula.ActorDiedError, get, mailer.crash.remote())
        get([mailer.send.remote(), mobula.actor(Mailer).keyed("eu").send.remote()])
        self.assertEqual(len(self.sections("overview")[2]["nodes"]), 2)
        mobula.shutdown()

        def column(page, title, name):
            (table,) = (it for it in self.sections(page) if it.get("title") == title)
            place = [it["text"] for it in table["columns"]].index(name)
            return sorted(row[place]["text"] for row in table["rows"])

        eventually(lambda: column("services", "Services", "Service") == ["api", "rank"])
        self.assertEqual(column("failures", "Actors that failed", "Type"), ["Mailer"])
        self.assertEqual(column("failures", "Nodes that left", "Node"), [])
        self.assertEqual(set(column("actors", "By type", "Type")) - {"worker"}, {"Mailer", "replica"})
        self.assertIn("Supervisor", column("actors?search=*", "By type", "Type"))
        pages = "overview actors failures waiting trees tasks services logs node?node=node-1".split()
        for page in [*pages, "actor?actor=mailer", "entry?name=api"]:
            shown = " ".join(re.findall(r'"text":"([^"]*)"', self.cluster.page(page)))
            self.assertNotRegex(shown, r"mobula[._]|Python[A-Z]|\w<\w|Supervisor|Lease", page)
        self.assertIn("refuses us", self.cluster.run("mobula", "logs", "mailer")[0])
        self.assertRegex(self.cluster.run("mobula", "tree")[0], r"(?s)node-[12]\n.*service:api ")

    def test_a_service_has_its_errors_versions_and_replicas_on_one_page(self):
        class Inverse:
            def of(self, n: int):
                return 1 / n

        class Broken(Inverse):
            def __init__(self):
                raise OSError("the model is missing")

        self.join(nodes=2)
        service = mobula.serving.start(Inverse, replicas=2, listen=0)
        service.update(Inverse)
        self.assertRaises(mobula.serving.ServiceError, service.update, Broken)
        self.assertIn("the model is missing", self.cluster.page("entry?name=Inverse"))
        self.assertEqual([post(f"{service.url}/of", n=2) for _ in range(8)], [0.5] * 8)
        # Only the first of these is the fault of the service.
        for n in (0, "text"):
            self.assertRaises(HTTPError, post, f"{service.url}/of", n=n)

        eventually(lambda: re.search(r"Inverse: 1 of \d+ requests got", self.cluster.page("overview")))
        eventually(lambda: [it["Role"] for it in self.rows("Inverse", "Versions")] == ["current"])
        (row,) = self.rows("Inverse", "Services")
        self.assertEqual((row["Errors"], row["Version"], row["Replicas"]), ("1", "2", "2"))
        self.assertGreater(float(row["Requests/s"]), 0)
        self.assertRegex(row["p99"], r"^[\d.]+ m?s$")
        replicas = self.rows("Inverse", "Replicas")
        self.assertEqual([(it["Version"], it["State"]) for it in replicas], [("2", "ready")] * 2)
        self.assertEqual({it["Node"] for it in replicas}, {"node-1", "node-2"})
        pages = [f"actor?actor={it['Actor and log']}" for it in replicas]
        eventually(lambda: any("ZeroDivisionError" in self.cluster.page(page) for page in pages))

    def test_why_explains_a_task_that_no_node_takes_and_shows_the_output_of_a_job(self):
        self.join(nodes=1)
        self.assertRaisesRegex(mobula.MobulaError, "needs 900 CPU", get, mobula.task(abs, cpus=900).remote(1))
        self.assertIn("it needs 900 CPU", self.cluster.run("mobula", "why", "abs")[0])
        errors = self.cluster.run("mobula", "submit", "--", "sh", "-c", "expr 6 \\* 7; exit 3", status=3)[1]
        job = re.search(r"following the job (\w+)", errors)[1]
        self.assertRegex(self.cluster.run("mobula", "why", job)[0], r"status 3(.|\n)*Last lines\n  42\n")

    def test_mobula_serve_puts_its_replicas_on_the_cluster_and_each_on_a_gpu_of_its_own(self):
        self.launch("--gpus=2", nodes=1)
        (self.folder / "cards.py").write_text(SERVED)
        (self.folder / "helper.py").write_text("BONUS = 0")
        flags = ["--arg=offset=10", "--replicas=2", "--gpus=1", "--listen=0"]
        with self.cluster.start("mobula", "serve", "cards.py:Cards", *flags) as server:
            try:
                url = server.stdout.readline().removeprefix("listening on ").strip()
                self.assertEqual(server.stdout.readline(), "  POST /look\n")
                seen = set()
                eventually(lambda: seen.add(tuple(post(f"{url}/look", n=1))) or len(seen) == 2)
                node = self.cluster.pid("node-1")
                self.assertEqual(seen, {(11, node, "0"), (11, node, "1")})
                self.assertIn("Cards", self.cluster.page("services"))
                server.terminate()
                self.assertEqual(server.wait(PATIENCE_S), 0)
            finally:
                server.kill()

    def test_mobula_serve_says_why_it_cannot_start_on_a_cluster(self):
        self.launch(nodes=1)
        (self.folder / "answer.py").write_text("class Answer:\n    def get(self): return 1")
        for arguments, cause in [
            (["answer.py:Answr"], "has no class Answr"),
            (["answer.py:Answer", "--arg=size=1"], "size"),
            (["answer.py:Answer", "--gpus=1"], "(?i)gpu|device"),
        ]:
            errors = self.cluster.run("mobula", "serve", *arguments, "--listen=0", status=1)[1]
            self.assertRegex(errors, cause)

    def test_sighup_updates_mobula_serve_on_a_cluster_unless_the_file_is_broken(self):
        self.launch(nodes=1)
        file = self.folder / "answer.py"
        file.write_text("class Answer:\n    def get(self): return 1")
        with self.cluster.start("mobula", "serve", "answer.py:Answer", "--listen=0") as server:
            try:
                url = server.stdout.readline().removeprefix("listening on ").strip()
                for body, report in [("return 2", "updated all replicas"), ("return (", "old replicas stay")]:
                    file.write_text(f"class Answer:\n    def get(self): {body}")
                    server.send_signal(signal.SIGHUP)
                    self.assertTrue(any(report in line for line in server.stderr), report)
                    self.assertEqual(post(f"{url}/get"), 2)
            finally:
                server.kill()
        refusal = self.cluster.run("mobula", "serve", "answer.py:Answer", "--local", "--gpus=1", status=1)[1]
        self.assertRegex(refusal, "needs 1 GPU, has 0")


class DeclaredCluster(WithPods):
    def page(self, name):
        with urlopen(f"http://{self.dashboard}/api/{name}") as answer:
            return json.load(answer)["sections"]

    def problems(self):
        return [detail["text"] for detail in self.page("overview")[0]["details"]]

    def columns(self, title, *names):
        tables = [it for it in self.page("entry?name=Model") if it.get("title") == title]
        rows = [dict(zip((c["text"] for c in it["columns"]), row)) for it in tables for row in it["rows"]]
        return sorted(tuple(row[name]["text"] for name in names) for row in rows)

    def test_replicas_and_errors_are_shown_by_release_and_an_absent_actor_is_a_problem(self):
        def start(answer, **variables):
            model = f"class Model:\n    def get(self):\n        return {answer}"
            files = {"model.py": model, "stock.py": "import mobula\n@mobula.actor\nclass Stock: ..."}
            service = f"--serve=model.py:Model --listen {ports[len(self.pods)]} --replicas 2"
            return self.start_pod(files, service, "--actor=stock.py:Stock", **variables).ready()

        self.dashboard, ports = f"127.0.0.1:{free_port()}", [self.port, free_port()]
        old, _ = start("1", MOBULA_DASHBOARD=self.dashboard), start("1 / 0")
        eventually(lambda: len({it for it in self.columns("Replicas", "Release") if it[0]}) == 2)
        eventually(lambda: self.columns("Releases", "Nodes", "Replicas") == [("1", "1")] * 2)
        eventually(lambda: self.columns("Replicas", "State") == [("ready",)] * 2)
        releases = dict(self.columns("Replicas", "Node", "Release"))
        statuses = {port: [] for port in ports}
        for port, seen in statuses.items():
            while {200, 500} - set(seen):
                seen.append(ask(f"http://127.0.0.1:{port}", "/get", {}).status)
        good, bad = (str(sum(it.count(status) for it in statuses.values())) for status in (200, 500))
        expected = [(releases["node-0"], good, "0"), (releases["node-1"], bad, bad)]
        self.assertEqual(self.columns("Releases", "Release", "Requests", "Errors"), sorted(expected))
        errors = f'mobula_serve_release_errors_total{{service="Model",release="{releases["node-1"]}"}}'
        eventually(lambda: f"{errors} {statuses[self.port].count(500)}\n" in old.get("/metrics"))
        self.assertEqual(self.columns("Rollouts", "State"), [("under way",)])
        self.run_in(old, "mobula", "services", "update", "Model", "model.py:Model")
        eventually(lambda: self.columns("Services", "Version") == [("by hand",)] * 2)

        absent = "The declared actor Stock runs on no node"
        self.assertNotIn(absent, self.problems())
        self.run_in(old, sys.executable, "-c", "import mobula; mobula.kill(mobula.lookup('Stock'))")
        eventually(lambda: absent in self.problems()[:1])
