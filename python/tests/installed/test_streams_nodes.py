"""Streams whose nodes are killed: those of scripts, and those of a cluster."""

import json
import os
import shutil
import socket
import subprocess
import sys
from urllib.request import urlopen

import postgres
import skips
import streams_app
from mobula import streams
from nodes import Nodes
from streams_app import Shop, append, expected, payments, written

from support import PATIENCE_S, REPOSITORY, Launched, TestCase, eventually

APP = """
import mobula
from mobula import streams
from streams_app import features

class Echo:
    def echo(self, events):
        return events

@mobula.workflow("seen/1")
async def seen(flow):
    return await flow.step(lambda: cards.status().name)

stream = features(streams.json_lines("in.jsonl").follow()).ask(Echo).write(streams.json_lines("out"))
cards = stream.workers(1).declare("cards", listen={port})
"""

SCRIPT = """
from __future__ import annotations
import os
from dataclasses import dataclass, field
from mobula import streams

@dataclass
class Visit:
    pages: tuple[int, ...]

@dataclass
class User:
    visits: dict[int, Visit] = field(default_factory=dict)

    def handle(self, event, ctx):
        if event["page"] == 2 and not os.path.exists("killed"):
            os.mkdir("killed")
            os.kill(os.getppid(), 9)
        self.visits[event["page"]] = Visit((hash("page"),))
        ctx.emit([len(self.visits), self.visits[1] == self.visits[event["page"]]])

def show(effects):
    print(*(it.value for it in effects))

users = streams.json_lines("in.jsonl").follow().by("user", User).write(streams.call(show))
stream = users.workers(1).start("users", journal="users.db")
while not (found := stream.read(User, 1)) or int(os.environ["PAGE"]) not in found.state.visits:
    pass
"""


class Scripts(TestCase):
    def test_a_script_continues_after_its_end_and_after_that_of_its_node(self):
        append(self.folder / "in.jsonl", [{"user": 1, "page": 1}])
        first = self.run_program(SCRIPT, PAGE="1")
        self.assertEqual((first.stdout, first.stderr), ("[1, True]\n", ""))
        append(self.folder / "in.jsonl", [{"user": 1, "page": 2}])
        self.assertEqual(self.run_program(SCRIPT, PAGE="2").returncode, 1)
        self.assertEqual(self.run_program(SCRIPT, PAGE="2").stdout, "[2, True]\n")

    def test_the_example_finds_most_negative_ratings(self):
        skips.require("xgboost")
        example, options = REPOSITORY / "examples/fraud_stream", {"cwd": self.folder, "timeout": PATIENCE_S}
        ratings = subprocess.check_output([sys.executable, example / "ratings.py", "10000"], **options)
        (self.folder / "ratings.csv").write_bytes(ratings)
        subprocess.check_output([sys.executable, example / "fraud.py", "--input=ratings.csv"], **options)
        alerts = [it["rating"] < 0 for it in written(self.folder / "alerts")]
        self.assertGreater(sum(alerts), max(100, 0.6 * len(alerts)))


class Clusters(Nodes):
    def setUp(self):
        super().setUp()
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        shutil.copy(streams_app.__file__, self.folder)
        (self.folder / "app.py").write_text(APP.format(port=self.port))
        self.events = payments(600)
        self.results = expected(self.events)[:-1]
        append(self.folder / "in.jsonl", self.events[:300])

    def check_results(self):
        eventually(lambda: len(written(self.folder / "out")) >= len(self.results))
        self.assertTrue(written(self.folder / "out") == self.results)
        return sum(it["shop"] == 1 for it in self.results)

    def test_three_nodes_skip_an_event_and_survive_the_loss_of_one(self):
        journal = postgres.start(self.addCleanup)
        cluster = Launched(self.folder, self.addCleanup, "--app=app.py", f"--journal={journal}")

        def shows(**wanted):
            found = json.loads(cluster.run("mobula", "streams", "--json")[0])["streams"]
            return found and wanted.items() <= found[0].items()

        eventually(lambda: shows(nodes=3, records=300, state="running"))
        self.assertEqual(cluster.python("import app; print(app.seen.start('1').result())")[0], "cards\n")
        edited = (self.folder / "streams_app.py").read_text().replace("due: int = 0", "later: int = 0")
        (self.folder / "new").mkdir()
        (self.folder / "new/streams_app.py").write_text(edited.replace("events: int", "events: float"))
        shutil.copy(self.folder / "app.py", self.folder / "new")
        check = ["mobula", "check", "--accept=gained", "--", "mobula", "node", "--app=new/app.py"]
        refused, unchecked = cluster.run(*check)[0].splitlines()
        self.assertRegex(refused, "refused: stream cards: .* card has lost `due` and gained `later`")
        self.assertRegex(unchecked, "unchecked: stream cards: shop.events was int and is float")
        poison = {"time": 3_000, "card": "poison", "is_poison": True}
        append(self.folder / "in.jsonl", [poison, *self.events[300:400]])
        eventually(lambda: shows(state="stuck"))
        self.assertIn('in card "poison"', cluster.run("mobula", "streams")[0])
        cluster.run("mobula", "streams", "skip", "cards")
        eventually(lambda: shows(records=401, state="running"))
        os.kill(cluster.pid("node-1"), 9)
        append(self.folder / "in.jsonl", self.events[400:])
        seen = self.check_results()
        with urlopen(f"http://127.0.0.1:{self.port}/cards/shop/1") as answer:
            self.assertEqual(json.load(answer), {"seen": seen})

    def test_a_node_without_the_journal_takes_part_and_ignores_edits(self):
        self.start("first", arguments=["node", "--app=app.py", "--journal=journal.db"], cwd=self.folder)
        self.start("second", arguments=["node", "--app=app.py"], cwd=self.folder)
        for name in "app.py", "streams_app.py":
            (self.folder / name).write_text("half an edit")
        self.join()
        stream = streams.find("cards")
        eventually(lambda: stream.status().nodes == 2 and written(self.folder / "out"))
        append(self.folder / "in.jsonl", self.events[300:])
        self.end(list(self.nodes)[1], 9)
        self.assertEqual(Shop(self.check_results()), stream.read(Shop, 1).state)
        # A script runs its own streams, although its node has no workers.
        lengths = streams.json_lines(self.folder / "in.jsonl").map(len)
        lengths.write(streams.json_lines(self.folder / "own")).run()
        self.assertEqual(written(self.folder / "own"), [4] * 601)
