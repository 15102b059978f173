"""What Ray Core's pages on scheduling and on the death of nodes describe, and the calls of vLLM."""

import json
import os
import time

import mobula.ray as ray
import numpy as np
from mobula.ray.cluster_utils import Cluster
from mobula.ray.exceptions import ObjectLostError, RayActorError, TaskUnschedulableError
from mobula.ray.util import placement_group, placement_group_table, remove_placement_group
from mobula.ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy as OnNode
from mobula.ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy as InGroup

from support import PATIENCE_S, TestCase, eventually, get


def own_node():
    return ray.get_runtime_context().get_node_id()


def probe(**options):
    """Starts an actor that runs any function."""
    return ray.remote(type("Probe", (), {"run": lambda _, function: function()})).options(**options).remote()


class OneNode(TestCase):
    @classmethod
    def setUpClass(cls):
        ray.init(num_cpus=4, num_gpus=2, resources={"disk": 1.0, "accelerator_type:T4": 1})
        cls.addClassCleanup(ray.shutdown)

    def group(self, *args, **options):
        group = placement_group(*args, **options)
        self.addCleanup(remove_placement_group, group)
        return group

    def test_an_actor_holds_its_resources_and_shares_of_them(self):
        totals = ray.cluster_resources()
        self.assertEqual([totals[name] for name in ("CPU", "GPU", "disk", "node:127.0.0.1")], [4, 2, 1, 1])
        self.assertGreater(totals["object_store_memory"], 0)
        holder = probe(num_cpus=1.5, resources={"disk": 0.75, "node:127.0.0.1": 0.01}, accelerator_type="T4")
        get(holder.run.remote(int))
        eventually(lambda: ray.available_resources()["CPU"] == 2.5)
        self.assertEqual(get(ray.remote(resources={"disk": 0.25})(lambda: 0).remote()), 0)
        waiting = ray.remote(resources={"disk": 0.5})(lambda: 0).remote()
        self.assertEqual(ray.wait([waiting], timeout=0.3)[0], [])
        del holder
        self.assertEqual(get(waiting), 0)

    def test_memory_is_reserved_and_not_enforced(self):
        def outgrow():
            data = b"x" * (100 << 20)
            # A limit would be noticed while this waits.
            ray.wait([placement_group([{"CPU": 100}]).ready()], timeout=1)
            return len(data) >> 20

        self.assertEqual(get(ray.remote(memory=20 << 20, max_retries=0)(outgrow).remote()), 100)

    def test_work_sees_only_its_gpus(self):
        def devices():
            return ray.get_gpu_ids(), os.environ["CUDA_VISIBLE_DEVICES"]

        self.assertEqual(get(ray.remote(num_gpus=2)(devices).remote()), ([0, 1], "0,1"))
        halves = [probe(num_gpus=0.5) for _ in range(4)]
        self.assertEqual(sorted(get([it.run.remote(ray.get_gpu_ids) for it in halves])), [[0], [0], [1], [1]])

    def test_a_placement_group_is_reserved_whole_or_not_at_all(self):
        first = self.group([{"CPU": 1}, {"CPU": 2}], "STRICT_PACK", name="first")
        self.assertEqual(get(first.ready()), first)
        second = self.group([{"CPU": 1}, {"CPU": 1}])
        self.assertFalse(second.wait(0.3))
        self.assertEqual(placement_group_table(second)["state"], "PENDING")
        table = placement_group_table()[first.id.hex()]
        self.assertEqual(
            [table[key] for key in ("name", "state", "strategy")], ["first", "CREATED", "STRICT_PACK"]
        )
        self.assertEqual(ray.util.get_placement_group("first").bundle_specs, [{"CPU": 1}, {"CPU": 2}])
        member = probe(num_cpus=2, scheduling_strategy=InGroup(first, 1))
        get(member.run.remote(int))
        remove_placement_group(first)
        self.assertTrue(second.wait(PATIENCE_S))
        self.assertRaises(RayActorError, get, member.run.remote(int))
        self.assertEqual(placement_group_table(first)["state"], "REMOVED")

    def test_what_can_never_fit_into_a_group_is_refused(self):
        group = self.group([{"CPU": 1}])
        self.assertRaisesRegex(ValueError, "fit", probe, num_cpus=2, scheduling_strategy=InGroup(group))
        self.assertRaisesRegex(ValueError, "index 1", probe, scheduling_strategy=InGroup(group, 1))
        for bundles, strategy in ([], "PACK"), ([{"CPU": 0}], "PACK"), ([{"CPU": 1}], "TIGHT"):
            self.assertRaises(ValueError, placement_group, bundles, strategy)

    def test_children_join_a_group_only_if_it_captures_them(self):
        group, child = self.group([{"CPU": 2}]), ray.remote(ray.util.get_current_placement_group)

        @ray.remote
        def parent():
            outside = child.options(scheduling_strategy=InGroup(None)), child.options(placement_group=None)
            return ray.get([it.remote() for it in (child, *outside)])

        for captures, expected in (True, [group, None, None]), (False, [None] * 3):
            self.assertEqual(
                get(parent.options(scheduling_strategy=InGroup(group, 0, captures)).remote()), expected
            )

    def test_the_calls_of_vllms_executor(self):
        class Worker:
            def devices(self):
                own = ray.get_runtime_context()
                return own.get_node_id(), own.get_accelerator_ids()["GPU"], os.getenv("CUDA_VISIBLE_DEVICES")

            def run(self):
                eventually(bool)

        self.assertIsNone(ray.util.get_current_placement_group())
        eventually(lambda: ray._private.state.available_resources_per_node()[own_node()].get("GPU") == 2)
        group = self.group([{"GPU": 1.0, f"node:{ray.util.get_node_ip_address()}": 0.001}, {"GPU": 1.0}])
        self.assertEqual(get(ray.wait([group.ready()], timeout=PATIENCE_S)[0]), [group])
        self.assertEqual(placement_group_table(group)["bundles_to_node_id"], {0: own_node(), 1: own_node()})
        variables = {"RAY_EXPERIMENTAL_NOSET_CUDA_VISIBLE_DEVICES": "1"}
        worker = ray.remote(Worker).options(num_cpus=0, num_gpus=1, runtime_env={"env_vars": variables})
        workers = [
            worker.options(name=f"rank{n}", scheduling_strategy=InGroup(group, n)).remote() for n in (0, 1)
        ]
        devices = sorted(get([it.devices.remote() for it in workers]))
        self.assertEqual(devices, [(own_node(), ["0"], None), (own_node(), ["1"], None)])
        runs = [it.run.remote() for it in workers]
        ray.kill(workers[1])
        self.assertEqual(ray.wait(runs, timeout=PATIENCE_S), (runs[1:], runs[:1]))


class SeveralNodes(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster()
        cls.addClassCleanup(cls.cluster.shutdown)
        cls.first, cls.second = (cls.cluster.add_node(num_cpus=2, labels={"zone": it}).node_id for it in "ab")
        ray.init(cls.cluster.address)
        cls.addClassCleanup(ray.shutdown)
        cls.cluster.wait_for_nodes()

    def test_labels_and_affinity_choose_the_node(self):
        where = ray.remote(own_node)
        self.assertEqual(get(where.options(label_selector={"zone": "b"}).remote()), self.second)
        self.assertEqual(
            get(where.options(label_selector={"ray.io/node-id": self.first}).remote()), self.first
        )
        for node in self.first, self.second:
            self.assertEqual(get(where.options(scheduling_strategy=OnNode(node, soft=False)).remote()), node)
        self.assertIn(own_node(), (self.first, self.second))

    def test_the_timeline_has_the_tasks_of_all_nodes(self):
        began, nodes = time.time(), {self.first, self.second}
        traced = ray.remote(name="traced")(lambda: 0)
        get([traced.options(scheduling_strategy=OnNode(node, soft=False)).remote() for node in nodes])
        eventually(lambda: sum(event["name"] == "traced" for event in ray.timeline()) == 2)
        self.assertIsNone(ray.timeline(path := self.folder / "trace.json"))
        for trace in ray.timeline(), json.loads(path.read_text()):
            events = [event for event in trace if event["name"] == "traced"]
            self.assertEqual({(it["pid"], it["ph"]) for it in events}, {(node, "X") for node in nodes})
            self.assertTrue(all(began - 1 < it["ts"] / 1e6 < time.time() + 1 for it in events))

    def test_actors_and_bundles_are_spread(self):
        actors = [probe(num_cpus=0.5, scheduling_strategy="SPREAD") for _ in range(4)]
        self.assertEqual(set(get([it.run.remote(own_node) for it in actors])), {self.first, self.second})
        for strategy, nodes in ("STRICT_SPREAD", 2), ("STRICT_PACK", 1):
            group = placement_group([{"CPU": 0.25}] * 2, strategy)
            self.assertTrue(group.wait(PATIENCE_S))
            self.assertEqual(len(set(placement_group_table(group)["bundles_to_node_id"].values())), nodes)
            remove_placement_group(group)

    def test_the_lost_items_of_generators_are_computed_again(self):
        @ray.remote(num_cpus=0, resources={"frail": 0.1})
        def items(folder, waits=False, shrinks=False):
            is_repeated = (folder / "gate").exists()
            for n in range(3 - (shrinks and is_repeated)):
                yield np.full(100_000, n)
            if waits:
                (folder / "yielded").touch()
                eventually((folder / "finish").exists)

        doomed = self.cluster.add_node(resources={"frail": 1})
        finished, shrinking = list(items.remote(self.folder)), list(items.remote(self.folder, shrinks=True))
        once = list(items.options(max_retries=0).remote(self.folder))
        dynamic = get(items.options(num_returns="dynamic").remote(self.folder))
        running = items.remote(self.folder, waits=True)
        read = next(running)
        eventually((self.folder / "yielded").exists)
        self.cluster.remove_node(doomed, allow_graceful=False)
        (self.folder / "gate").touch()
        successor = self.cluster.add_node(resources={"frail": 1})
        self.addCleanup(self.cluster.remove_node, successor, allow_graceful=False)
        self.assertEqual(get(ray.remote(lambda array: array[0]).remote(read)), 0)
        (self.folder / "finish").touch()
        for refs in [read, *running], finished, dynamic:
            self.assertEqual([get(ref)[0] for ref in refs], [0, 1, 2])
        self.assertIsNone(get(running.completed()))
        self.assertEqual(get(shrinking[1])[0], 1)
        self.assertRaisesRegex(ObjectLostError, "item 2 of items", get, shrinking[2])
        self.assertRaises(ObjectLostError, get, once[0])

    def test_another_process_can_cancel_a_generator_with_retries(self):
        @ray.remote(num_cpus=0)
        def endless(folder):
            try:
                yield 0
                (folder / "waiting").touch()
                eventually((folder / "gate").exists)
            finally:
                (folder / "ended").touch()

        generator = endless.remote(self.folder)
        eventually((self.folder / "waiting").exists)
        get(ray.remote(num_cpus=0)(lambda refs: ray.cancel(refs[0])).remote([generator.completed()]))
        self.assertRaises(ray.exceptions.TaskCancelledError, get, generator.completed())
        eventually((self.folder / "ended").exists)

    def test_work_waits_for_a_node_that_can_run_it_and_survives_its_death(self):
        options = {"resources": {"rare": 0.5}}
        array = ray.remote(**options)(lambda: (np.ones(100_000), own_node())).remote()
        actor = probe(max_restarts=1, max_task_retries=-1, **options)
        self.assertEqual(ray.wait([array], timeout=0.5)[0], [])
        doomed = self.cluster.add_node(resources={"rare": 1})
        ray.wait([array])
        self.assertEqual(get(actor.run.remote(own_node)), doomed.node_id)
        self.cluster.remove_node(doomed, allow_graceful=False)
        hard, soft = (
            ray.remote(scheduling_strategy=OnNode(doomed.node_id, it))(lambda: 0) for it in (False, True)
        )
        self.assertRaises(TaskUnschedulableError, get, hard.remote())
        self.assertEqual(get(soft.remote()), 0)
        successor = self.cluster.add_node(resources={"rare": 1})
        self.addCleanup(self.cluster.remove_node, successor, allow_graceful=False)
        self.assertEqual([get(array)[1], get(actor.run.remote(own_node))], [successor.node_id] * 2)
