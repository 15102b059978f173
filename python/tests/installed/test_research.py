"""The example `research`, as its page uses it."""

import json
import os
import signal
import subprocess
import sys
from urllib.request import Request, urlopen

from support import PATIENCE_S, REPOSITORY, TestCase, eventually, has_ended

LIBRARY = "Otters hold hands while they sleep. More follows.\n\nWombats leave cubes behind. More follows."


class Research(TestCase):
    def start(self):
        command = [sys.executable, REPOSITORY / "examples/research/research.py", "--port=0", "--library=."]
        options = {"cwd": self.folder, "text": True}
        self.program = subprocess.Popen(command, stdout=subprocess.PIPE, **options)
        self.addCleanup(self.kill, self.program)
        self.url = next(line for line in self.program.stdout if line.startswith("http")).strip()

    def kill(self, program):
        if program.returncode is not None:
            return
        with program:
            node = int((self.folder / "research.db.lock").read_text())
            os.kill(node, signal.SIGKILL)
            program.kill()
        eventually(lambda: has_ended(node))

    def post(self, path, value):
        request = Request(self.url + path, json.dumps(value).encode(), {"Content-Type": "application/json"})
        with urlopen(request, timeout=PATIENCE_S) as answer:
            return json.load(answer)

    def follow(self, run, events, until):
        """Adds to the events as a browser does, until one has this step or status."""
        request = Request(f"{self.url}/runs/{run}", headers={"Last-Event-ID": len(events)})
        with urlopen(request, timeout=PATIENCE_S) as lines:
            for name, _, value in (line.decode().partition(": ") for line in lines):
                if name == "id":
                    self.assertEqual(int(value), len(events) + 1)
                if name == "data":
                    events.append(json.loads(value))
                    if until in (events[-1].get("step"), events[-1].get("status")):
                        return
        self.fail(events)

    def test_a_run_is_planned_researched_approved_and_answered_through_two_kills(self):
        (self.folder / "animals.md").write_text(LIBRARY)
        self.start()
        run, events = self.post("/runs", "otters, wombats"), []
        self.follow(run, events, "approval")
        self.kill(self.program)
        self.start()
        self.post(f"/runs/{run}", True)
        self.follow(run, events, "answer")
        self.kill(self.program)
        self.start()
        self.follow(run, events, "completed")
        failed = {it.get("writer") for it in events if "value" not in it}
        answer = "".join(
            it["value"] for it in events if it.get("step") == "answer" and it["writer"] not in failed
        )
        findings = "- otters: Otters hold hands while they sleep\n- wombats: Wombats leave cubes behind"
        self.assertEqual(answer, f"Findings:\n{findings}")
