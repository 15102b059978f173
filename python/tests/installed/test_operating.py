"""A cluster of `mobula node` loses nodes, grows, and runs on hosts that are reached by ssh."""

import os
import re
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

import mobula
import pyarrow as pa
import pyarrow.parquet as pq
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, Launched, TestCase, eventually, get, has_ended, post


class Operating(TestCase):
    def join(self, *flags, nodes=3):
        cluster = Launched(self.folder, self.addCleanup, *flags, nodes=nodes)
        with mock.patch.dict(os.environ, MOBULA_STATE=str(self.folder / ".mobula")):
            mobula.init()
        self.addCleanup(mobula.shutdown)
        return cluster

    def test_sigterm_for_each_node_in_turn_fails_no_request_and_no_task(self):
        class Echo:
            def echo(self, n: int):
                return n, os.getppid()

        # The cluster needs one node that stays, so that the last replicas have somewhere to go.
        cluster, done = self.join("--autoscale=local", "--min-nodes=1"), threading.Event()
        eventually(lambda: len(mobula.status()["nodes"]) == 4)
        service, double = mobula.serving.start(Echo, replicas=3, listen=0), mobula.task(lambda n: 2 * n)
        hosts = []

        def load():
            while not done.is_set():
                n, host = post(f"{service.url}/echo", n=len(hosts))
                self.assertEqual(get(double.remote(n)), 2 * n)
                hosts.append(host)

        with ThreadPoolExecutor() as pool:
            loads = [pool.submit(load) for _ in range(3)]
            try:
                for pid in map(cluster.pid, ["node-1", "node-2", "node-3"]):
                    os.kill(pid, signal.SIGTERM)
                    eventually(lambda pid=pid: has_ended(pid))
                    answered = len(hosts)
                    eventually(lambda n=answered: len(hosts) > n + 10 or any(it.done() for it in loads))
                    self.assertNotIn(pid, hosts[answered + 3 :])
            finally:
                done.set()
        for finished in loads:
            finished.result()
        self.assertEqual((service.status()["replicas"], service.status()["failed"]), (3, 0))

    def test_a_pipeline_its_tasks_and_a_service_survive_a_killed_node(self):
        class Echo:
            def echo(self, n: int):
                return n

        cluster, marker = self.join(), self.folder / "killed"
        service = mobula.serving.start(Echo, replicas=3, listen=0)
        waiting = mobula.task(lambda n: eventually(marker.exists) or n, cpus=0.1)
        tasks = [waiting.remote(n) for n in range(6)]

        def kill_once(table):
            if 500 in table["n"].to_pylist() and not marker.exists():
                host = os.getppid()
                marker.write_text(str(host))
                os.kill(host, signal.SIGKILL)
            return table

        pq.write_table(pa.table({"n": range(1000)}), self.folder / "in.parquet")
        pipeline = mobula.read_parquet(self.folder / "in.parquet").map(kill_once, rows=50)
        report = pipeline.write_parquet(self.folder / "out", piece_rows=100)
        self.assertEqual((report.rows, report.bad_rows), (1000, 0))
        self.assertEqual(sorted(pq.read_table(self.folder / "out")["n"].to_pylist()), list(range(1000)))
        self.assertIn(int(marker.read_text()), [cluster.pid(f"node-{n}") for n in (1, 2, 3)])
        self.assertEqual(get(tasks), list(range(6)))
        eventually(lambda: service.status()["replicas"] == 3 and len(mobula.status()["nodes"]) == 2)
        self.assertEqual([post(f"{service.url}/echo", n=n) for n in range(6)], list(range(6)))
        eventually(lambda: re.search(r" gone .* node-\d\n", cluster.run("mobula", "status")[0]))

    def test_waiting_tasks_get_a_new_node_which_leaves_when_it_is_idle(self):
        cluster = self.join("--cpus=1", "--autoscale=local", "--max-nodes=1", "--idle-timeout=1", nodes=1)
        occupant = mobula.actor(list, cpus=1).remote()
        get(occupant.copy.remote())
        host = get(mobula.task(os.getppid).remote())
        self.assertEqual(host, cluster.pid("auto-1"))
        eventually(lambda: has_ended(host))

    # UX-1
    def test_hosts_without_a_program_run_mobula_node_and_scripts_find_them_until_they_are_down(self):
        (self.folder / "ssh").write_text('for last; do :; done; exec sh -c "$last"')
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        (self.folder / "cluster.toml").write_text(
            f"name = 'ml'\nmobula = '{find_binary()}'\nargs = ['--python', '{sys.executable}']\n"
            f"ssh_command = ['sh', 'ssh']\ndirectory = '{self.folder}/hosts'\n"
            f"[[host]]\nssh = '127.0.0.1'\nname = 'one'\nport = {port}\n"
        )

        def launch(action):
            command = [find_binary(), action]
            subprocess.run(command, cwd=self.folder, check=True, capture_output=True, timeout=PATIENCE_S)

        source = "import mobula; print(mobula.status()['nodes'][0]['labels'])"
        try:
            launch("up")
            self.assertEqual(self.run_program(source).stdout, "['node=one']\n")
        finally:
            with suppress(subprocess.CalledProcessError):
                launch("down")
        self.assertEqual(self.run_program(source).stdout, "[]\n")
