"""What every Python process gets from its node, whatever it is used for."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import NamedTuple
from unittest import mock
from urllib.request import urlopen

import mobula
import mobula.serving
import skips
from mobula._runtime.driver import find_binary
from served import Served

from support import PATIENCE_S, Launched, TestCase, eventually, has_ended

DAEMONS = """
import json, os, subprocess, sys
import mobula.ray as ray

def start():
    return os.getpid(), subprocess.Popen(["sleep", "600"], start_new_session=True).pid

ray.init(num_cpus=1)
# After `max_calls`, a worker ends as one does that has been idle for a minute.
for task in ray.remote(max_calls=1)(start), ray.remote(start):
    print(json.dumps(ray.get(task.remote())), flush=True)
    sys.stdin.readline()
"""


class Use(NamedTuple):
    #: The name of its process in `ps`, in the dashboard and in the metrics.
    owner: str
    work: str
    #: The names under which `mobula logs` and `mobula why` have its output.
    names: list


USES = {
    # What a task prints goes to its driver.
    "task": Use("surveyor", "task", []),
    "actor": Use("Mailer", "actor", ["mailer"]),
    "replica": Use("api", "replica", ["api"]),
    "stage": Use("vectors/embed", "stage", ["embed", "vectors"]),
    "step": Use("workflows", "workflows", ["checkout", "order-7"]),
    "stream": Use("cards", "stream", ["cards"]),
}

DRIVER = """
import mobula
from workers_app import *

running = surveyor.remote()
mobula.get(Mailer.options(name="mailer", detached=True).remote().send.remote())
mobula.serving.start(Scorer, name="api", listen=0, detached=True)
checkout.start(id="order-7")
mobula.from_items([{"text": "a"}]).map(embed).write_parquet("vectors")
"""

HOSTILE = "raise RuntimeError('this is not the module of the standard library')"

PRICES = """
from pathlib import Path

class Prices:
    def price(self):
        return Path(__file__).with_name("price.txt").read_text()
"""

HUNGRY = """
import sys
import mobula

@mobula.task(retries=0)
def grow(step_bytes):
    import time
    held = [b"x" * (280 << 20)]
    while True:
        held.append(b"x" * step_bytes)
        time.sleep(0.06)

try:
    mobula.get(grow.remote(int(sys.argv[1])))
except mobula.WorkerCrashedError as error:
    print(error)
print(mobula.get(mobula.task(lambda: "the node lives").remote()))
"""


def is_running(pid):
    return not has_ended(pid)


def family_of(pid):
    lists = [it.read_text() for it in Path(f"/proc/{pid}/task").glob("*/children")]
    return [pid, *(member for child in " ".join(lists).split() for member in family_of(int(child)))]


def share_of(pid):
    return int(re.search(r"^Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.M)[1]) << 10


@skips.unless_installed("pyarrow")
class EveryUse(TestCase):
    def test_every_use_has_the_same_path_variables_log_figures_and_end(self):
        """PL-1, PL-2, PL-3, PL-4."""
        self.start_all_uses()
        for name, use in USES.items():
            with self.subTest(name):
                eventually((self.folder / "reports" / name).exists)
                seen = self.seen[name] = json.loads((self.folder / "reports" / name).read_text())
                self.check_start(use, seen)
                self.check_output(name, use)
                eventually(lambda use=use: self.is_measured(use))
        eventually(self.counts_all_memory)
        self.check_crash_of_replica()
        self.check_kill_of_node()

    def start_all_uses(self):
        self.seen, self.temporary = {}, self.folder / "temporary"
        for folder in ["reports", "temporary", "driver"]:
            (self.folder / folder).mkdir()
        for folder in [self.folder, self.folder / "driver"]:
            shutil.copy(Path(__file__).with_name("workers_app.py"), folder)
        (self.folder / "queue.py").write_text(HOSTILE)
        (self.folder / "in.jsonl").write_text('{"card": 1}\n')
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.probes = f"127.0.0.1:{free.getsockname()[1]}"
        variables = {
            "MOBULA_PROBES": self.probes,
            "REPORTS": str(self.folder / "reports"),
            "TMPDIR": str(self.temporary),
            "MOBULA_JOURNAL": str(self.folder / "journal.db"),
        }
        with mock.patch.dict(os.environ, variables):
            self.cluster = Launched(self.folder, self.addCleanup, "--app=workers_app.py", "--cpus=4", nodes=1)
        # A script cannot run beside that `queue.py`, as no Python program can.
        place = {"cwd": self.folder / "driver", "MOBULA_STATE": str(self.folder / ".mobula")}
        self.driver = self.cluster.start("python", "-c", DRIVER, **place)
        self.addCleanup(self.driver.communicate)
        self.addCleanup(self.driver.kill)

    def check_start(self, use, seen):
        self.assertEqual(Path(seen["queue"]).parent, Path(os.__file__).parent)
        self.assertEqual({"MOBULA_JOURNAL", "MOBULA_KEY", "MOBULA_DIR"} & {*seen["variables"]}, set())
        process = Path(f"/proc/{seen['pid']}")
        self.assertIn(use.owner, (process / "cmdline").read_text())
        self.assertEqual((process / "oom_score_adj").read_text(), "1000\n")

    def check_output(self, name, use):
        for wanted in use.names:
            for command in ["logs", "why"]:
                eventually(lambda it=(command, wanted): f"hello from the {name}" in self.ask(*it))
            self.assertEqual({*re.findall(r"hello from the (\w+)", self.ask("logs", wanted))}, {name})

    def check_crash_of_replica(self):
        """The log has the end of one process and the output of the next."""
        os.kill(self.seen["replica"]["pid"], signal.SIGSEGV)
        eventually(lambda: not is_running(self.seen["replica"]["child"]))
        eventually(lambda: self.ask("logs", "api").count("hello from the replica") == 2)
        log = self.ask("logs", "api")
        self.assertIn("Fatal Python error: Segmentation fault", log)
        self.assertRegex(log, "a worker has failed: .*signal 11")

    def check_kill_of_node(self):
        """No process and no temporary folder is left."""
        self.assertNotEqual(list(self.temporary.iterdir()), [])
        self.cluster.launcher.send_signal(signal.SIGSTOP)
        self.addCleanup(self.cluster.launcher.kill)
        self.driver.kill()
        os.kill(self.cluster.pid("node-1"), signal.SIGKILL)
        pids = [seen[it] for seen in self.seen.values() for it in ["pid", "child"]]
        eventually(lambda: not any(map(is_running, pids)))
        eventually(lambda: not any(self.temporary.iterdir()))

    def ask(self, command, name):
        with self.cluster.start("mobula", command, name) as process:
            return process.communicate(timeout=PATIENCE_S)[0]

    def metric(self, pattern):
        with urlopen(f"http://{self.probes}/metrics") as answer:
            found = re.search(rf"^{pattern} (\S+)$", answer.read().decode(), re.M)
        return float(found[1]) if found else 0

    def is_measured(self, use):
        memory = self.metric(f'mobula_worker_memory_bytes{{work="{use.work}",owner="{use.owner}"}}')
        return memory > 1 << 20 and f'"{use.owner}"' in self.cluster.page("tasks")

    def counts_all_memory(self):
        real = sum(map(share_of, filter(is_running, family_of(self.cluster.pid("node-1")))))
        return abs(self.metric("mobula_node_memory_used_bytes") / real - 1) < 0.15


class PrivateNodes(TestCase):
    def test_a_local_service_has_the_same_path_and_variables(self):
        """PL-1, PL-2. The user's own code still gets the user's own module."""
        app = """
            import concurrent.futures.thread, os, secrets

            class App:
                def look(self):
                    return [secrets.OWN, "MOBULA_JOURNAL" in os.environ, os.environ["MODE"]]
        """
        files = {"app.py": app, "queue.py": HOSTILE, "secrets.py": "OWN = 7"}
        with mock.patch.dict(os.environ, MOBULA_JOURNAL="postgres://user:password@db/shop", MODE="fast"):
            served = Served(self.addCleanup, "serve", "app.py:App", files=files)
        with urlopen(f"{served.url}/look", b"{}") as answer:
            self.assertEqual(json.load(answer), [7, False, "fast"])

    def test_what_a_replica_prints_reaches_the_terminal_of_its_script(self):
        finished = self.run_program("""
            import mobula.serving

            class Greeter:
                def __init__(self):
                    print("the model is loaded")
                def greet(self):
                    return "hello"

            mobula.init("local")
            mobula.serving.start(Greeter, listen=0)
        """)
        self.assertRegex(finished.stderr, 'the model is loaded .*owner="Greeter"')


class Folders(TestCase):
    def test_a_service_in_a_file_reads_the_data_that_was_sent_with_it(self):
        source = self.folder / "project/src"
        source.mkdir(parents=True)
        (source / "price.txt").write_text("300")
        (source / "prices.py").write_text(PRICES)
        mobula.init(cpus=1)
        self.addCleanup(mobula.shutdown)
        env = mobula.Env(folder=source.parent)
        with mobula.serving.start(f"{source}/prices.py:Prices", listen=0, env=env) as service:
            (source / "price.txt").write_text("999")
            with urlopen(f"{service.url}/price", b"{}") as answer:
                self.assertEqual(json.load(answer), "300")


class Daemons(TestCase):
    def test_the_daemon_of_an_actor_ends_with_it_and_with_no_other_one(self):
        """PL-4. The later actors are forks of one template."""

        @mobula.actor
        class Starter:
            def start(self):
                return subprocess.Popen(["sleep", "600"], start_new_session=True).pid

        mobula.init(cpus=1)
        self.addCleanup(mobula.shutdown)
        actors = [Starter.remote() for _ in range(5)]
        daemons = mobula.get([actor.start.remote() for actor in actors])
        for index in [4, 0, 3]:
            mobula.kill(actors[index])
            eventually(lambda index=index: not is_running(daemons[index]))
        self.assertTrue(is_running(daemons[1]) and is_running(daemons[2]))
        mobula.shutdown()
        eventually(lambda: not any(map(is_running, daemons)))

    def test_the_daemon_of_a_replica_ends_when_its_service_stops(self):
        """PL-4."""

        class Starter:
            def start(self) -> int:
                return subprocess.Popen(["sleep", "600"], start_new_session=True).pid

        mobula.init(cpus=1)
        self.addCleanup(mobula.shutdown)
        with mobula.serving.start(Starter, listen=0) as service:
            with urlopen(f"{service.url}/start", b"{}") as answer:
                daemon = json.load(answer)
            self.assertTrue(is_running(daemon))
        eventually(lambda: not is_running(daemon))

    def test_the_daemon_of_a_task_ends_after_a_crash_or_with_the_node_and_is_logged(self):
        """PL-4."""
        script = self.folder / "daemons.py"
        script.write_text(DAEMONS)
        environment = {**os.environ, "MOBULA_BINARY": find_binary()}
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([sys.executable, script], env=environment, text=True, **streams) as driver:
            self.addCleanup(driver.kill)
            retired, spared = json.loads(driver.stdout.readline())
            eventually(lambda: not is_running(retired))
            print(file=driver.stdin, flush=True)
            crashing, orphan = json.loads(driver.stdout.readline())
            os.kill(crashing, signal.SIGKILL)
            # This sweep comes after the end of the first worker, so it would have taken both daemons.
            eventually(lambda: not is_running(orphan))
            self.assertTrue(is_running(spared))
            _, log = driver.communicate(timeout=PATIENCE_S)
        eventually(lambda: not is_running(spared))
        self.assertRegex(log, rf"process {orphan} \(sleep\).* with that worker")
        self.assertRegex(log, rf"process {spared} \(sleep\).* with its node")


class OutOfMemory(TestCase):
    def test_a_task_that_outgrows_its_cgroup_fails_with_the_figures_and_the_node_lives(self):
        """UV-1."""
        cgroup = self.cgroup_of(400 << 20)
        script = self.folder / "hungry.py"
        script.write_text(HUNGRY)
        joined = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', cgroup, sys.executable, script]
        for step_bytes, variables, cause in [
            (1 << 20, {}, r"running out of memory: \d+ of the 400 MiB of its cgroup"),
            (1 << 30, {"MOBULA_NO_MEMORY_GUARD": "1"}, r"by the kernel, because .* out of memory.*400 MiB"),
        ]:
            with self.subTest(cause):
                environment = {**os.environ, **variables, "MOBULA_BINARY": find_binary()}
                options = {"env": environment, "cwd": self.folder, "text": True, "timeout": PATIENCE_S}
                printed = subprocess.check_output([*joined, str(step_bytes)], **options)
                self.assertRegex(printed, f"(?s){cause}.*the node lives")

    def test_a_job_that_outgrows_its_cgroup_is_ended_with_the_figures(self):
        cgroup = self.cgroup_of(400 << 20)
        joined = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', cgroup, find_binary()]
        node = [find_binary(), "node", f"--python={sys.executable}"]
        options = {"cwd": self.folder, "text": True, "stderr": subprocess.PIPE}
        launch = [*joined, "run", "-n1", "--dashboard=0", "--", *node]
        with subprocess.Popen(launch, stdout=subprocess.DEVNULL, **options) as cluster:
            try:
                self.assertTrue(any("dashboard is at" in line for line in cluster.stderr))
                grow = "import time\nheld = [b'x' * (280 << 20)]\n"
                grow += "while True:\n    held.append(b'x' * (1 << 20))\n    time.sleep(0.06)"
                submit = [find_binary(), "submit", "--", sys.executable, "-c", grow]
                job = subprocess.run(submit, timeout=PATIENCE_S, **options)
            finally:
                cluster.terminate()
        self.assertRegex(job.stderr, r"the job was ended because .* of the 400 MiB of its cgroup")

    def cgroup_of(self, limit_bytes):
        """Creates a cgroup below that of this process."""
        own = Path("/proc/self/cgroup").read_text()
        if found := re.search(r":memory:/(.*)", own):
            parent, limit = Path("/sys/fs/cgroup/memory", found[1]), "memory.limit_in_bytes"
        else:
            parent, limit = Path("/sys/fs/cgroup", re.search(r"^0::/(.*)", own, re.M)[1]), "memory.max"
        try:
            cgroup = Path(tempfile.mkdtemp(prefix="mobula-test-", dir=parent))
            self.addCleanup(cgroup.rmdir)
            self.addCleanup(eventually, lambda: not (cgroup / "cgroup.procs").read_text())
            (cgroup / limit).write_text(str(limit_bytes))
        except OSError:
            raise unittest.SkipTest(skips.CGROUPS) from None
        if re.search(r"SwapTotal: +[1-9]", Path("/proc/meminfo").read_text()):
            raise unittest.SkipTest(skips.CGROUPS)
        return cgroup
