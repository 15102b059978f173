"""The parts of Ray Core beside tasks, actors and objects: listings, metrics, pools and jobs."""

import io
import os
import sys
import tempfile
import urllib.request
from collections import Counter
from contextlib import redirect_stderr
from unittest import mock

import joblib
import mobula.ray as ray
from mobula._runtime.session import Session
from mobula.ray.cluster_utils import Cluster
from mobula.ray.experimental import internal_kv
from mobula.ray.job_submission import JobStatus, JobSubmissionClient
from mobula.ray.util import metrics, state
from mobula.ray.util._pool_results import PoolActor
from mobula.ray.util.joblib import register_ray
from mobula.ray.util.multiprocessing import Pool, TimeoutError

from support import TestCase, eventually, get


class Utilities(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.context = ray.init(num_cpus=2, resources={"disk": 1}, namespace="shop", dashboard=True)
        cls.addClassCleanup(ray.shutdown)

    def test_the_lists_follow_actors_tasks_groups_and_nodes(self):
        actor = ray.remote(Counter).options(name="words").remote()
        pid = get(actor.__ray_call__.remote(lambda _: os.getpid()))
        [row] = state.list_actors(filters=[("class_name", "=", "Counter"), ("state", "!=", "dead")])
        self.assertEqual((row.name, row.ray_namespace, row["pid"]), ("words", "shop", pid))
        self.assertEqual([node.node_id for node in state.list_nodes()], [row.node_id])
        self.assertEqual(ray.util.list_named_actors(True), [{"name": "words", "namespace": "shop"}])
        [call] = state.list_tasks(filters=[("name", "=", "Counter.ray__ray_call__")])
        self.assertEqual(call.state, "FINISHED")
        ray.kill(actor)
        eventually(lambda: state.get_actor(row.actor_id).state == "DEAD")
        ray.util.remove_placement_group(group := ray.util.placement_group([{"CPU": 1}]))
        self.assertEqual(state.get_placement_group(group.id).state, "REMOVED")
        self.assertRaisesRegex(
            ValueError, "the fields are", state.list_nodes, filters=[("colour", "=", "red")]
        )

    def test_metrics_without_a_node_are_reported_once(self):
        with mock.patch.object(Session, "current", None), redirect_stderr(io.StringIO()) as printed:
            metrics.Counter("early").inc()
            metrics.Gauge("earlier").set(1)
        self.assertEqual(printed.getvalue().count("metrics are dropped"), 1)

    def test_the_metrics_of_workers_are_on_the_page_of_their_node(self):
        requests = metrics.Counter("requests", tag_keys=("route",)).set_default_tags({"route": "/"})
        sizes = metrics.Histogram("size", boundaries=[1, 10])
        self.assertRaises(ValueError, requests.inc, tags={"colour": "red"})
        requests.inc(0.5)
        metrics.Gauge("depth").set(7)
        get(ray.remote(max_calls=1)(lambda: (requests.inc(2), sizes.observe(5))).remote())
        expected = {'ray_requests_total{route="/"} 2.5', "ray_depth 7", "ray_size_sum 5", "ray_size_count 1"}
        expected |= {'ray_size_bucket{le="1.0"} 0', 'ray_size_bucket{le="10.0"} 1'}

        def lines():
            with urllib.request.urlopen(f"{self.context.dashboard_url.rstrip('/')}/metrics") as page:
                return set(page.read().decode().splitlines())

        eventually(lambda: expected <= lines())

    def test_the_functions_of_a_script_see_the_globals_that_the_initializer_of_a_pool_has_set(self):
        script = {"__name__": "__main__"}
        exec("def prepare():\n global base\n base = 10\ndef add(n): return base + n", script)
        with Pool(1, script["prepare"]) as pool:
            self.assertEqual(
                (pool.map(script["add"], [1, 2]), pool.apply(script["add"], [3])), ([11, 12], 13)
            )

    def test_a_pool_warns_once_of_an_assignment_to_a_global_that_it_forgets(self):
        script = {"__name__": "__main__"}
        exec("count = 0\ndef read(): return count\ndef bump():\n global count\n count += 1", script)
        actor, printed = PoolActor(None, ()), io.StringIO()
        for function, warnings in [(script["read"], 0), (tempfile.gettempdir, 0), *[(script["bump"], 1)] * 2]:
            with mock.patch.object(tempfile, "tempdir", None), redirect_stderr(printed):
                actor.run(function, [()])
            self.assertEqual(printed.getvalue().count("the global `"), warnings)
        exec("class Bump:\n def __call__(self): bump()", script)
        with redirect_stderr(printed):
            PoolActor(None, ()).run(script["Bump"](), [()])
        self.assertEqual(printed.getvalue().count("the global `"), 2)

    def test_a_pool_maps_in_processes_that_it_has_prepared(self):
        gate, seen = self.folder / "gate", []
        with Pool(initializer=os.chdir, initargs=[self.folder]) as pool:
            self.assertEqual(pool.starmap(divmod, [(7, 2), (9, 4)]), [(3, 1), (2, 1)])
            self.assertEqual(pool.apply(os.getcwd), str(self.folder))
            self.assertRaises(ZeroDivisionError, pool.map, lambda n: 1 / n, [1, 0])
            self.assertEqual(list(pool.imap(abs, range(0, -9, -1), 2)), list(range(9)))
            self.assertRaises(ray.exceptions.RayActorError, pool.apply, os._exit, [1])
            waiting = pool.apply_async(eventually, [gate.exists], callback=seen.append)
            self.assertRaises(TimeoutError, waiting.get, 0)
            gate.touch()
            pool.close()
            pool.join()
            self.assertEqual((waiting.successful(), seen), (True, [None]))
            self.assertRaises(ValueError, pool.map, abs, [1])

    def test_the_batches_of_joblib_have_rays_options(self):
        def resources():
            return ray.get_runtime_context().get_assigned_resources()

        register_ray()
        with joblib.parallel_config("ray", ray_remote_args={"resources": {"disk": 0.5}}):
            self.assertEqual(joblib.Parallel()([joblib.delayed(resources)()]), [{"CPU": 1, "disk": 0.5}])

    def test_a_second_program_joins_by_the_address_and_shares_the_key_value_store(self):
        self.assertFalse(internal_kv._internal_kv_put("colour", "red"))
        source = f"""
            import mobula.ray as ray
            ray.init({self.context["address"]!r})
            print(ray.experimental.internal_kv._internal_kv_get("colour"))
        """
        self.assertEqual(self.run_program(source).stdout, "b'red'\n")


class Jobs(TestCase):
    def test_a_job_says_import_ray_and_reports_its_end(self):
        cluster = Cluster()
        self.addCleanup(cluster.shutdown)
        with mock.patch.dict(os.environ, PATH=f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"):
            cluster.add_node()
        source = "import os, ray; print(ray.get(ray.remote(os.getenv).remote('SHOP')))"
        (self.folder / "job.py").write_text(source)
        client, files = JobSubmissionClient(), {"working_dir": self.folder, "env_vars": {"SHOP": "north"}}
        client.submit_job(entrypoint="python job.py && exit 3", runtime_env=files, submission_id="first")
        endless = client.submit_job(entrypoint="sleep 600")
        self.assertTrue(client.stop_job(endless))
        eventually(lambda: client.get_job_status("first").is_terminal())
        self.assertIn("north\n", client.get_job_logs("first"))
        ends = [(job.status, job.driver_exit_code) for job in client.list_jobs()]
        self.assertEqual(ends, [(JobStatus.FAILED, 3), (JobStatus.STOPPED, None)])
        self.assertRaises(RuntimeError, client.get_job_status, "unknown")
        self.assertRaises(ConnectionError, JobSubmissionClient, "http://elsewhere.invalid:8265")
