"""Programs in the patterns that Ray Core's documentation teaches."""

import asyncio
import os
import random
from collections import Counter

import mobula
import mobula.ray as ray
import numpy as np

from support import WithNode, eventually, get


class Ray(WithNode):
    def test_a_program_with_tasks_and_a_named_actor(self):
        @ray.remote(max_restarts=-1)
        class Total:
            value = 0

            def add(self, n):
                self.value += n
                return self.value

        @ray.remote(num_cpus=1, max_retries=0)
        def work(n):
            ray.get(ray.get_actor("total").add.remote(n))

        ray.init(ignore_reinit_error=True)
        total = Total.options(name="total").remote()
        pending = [work.remote(ray.put(n)) for n in range(4)]
        while pending:
            _, pending = ray.wait(pending, num_returns=2)
        self.assertEqual(get(Total.options(name="total", get_if_exists=True).remote().add.remote(0)), 6)
        ray.kill(total)
        self.assertRaises(ray.exceptions.RayActorError, get, total.add.remote(1))

    def test_several_results_and_generators_give_references(self):
        self.assertEqual(get(ray.remote(num_returns=2)(divmod).remote(7, 2)), [3, 1])
        self.assertEqual([get(ref) for ref in ray.remote(lambda: (yield from "ab")).remote()], ["a", "b"])
        self.assertEqual(ray.cluster_resources()["CPU"], 2)

    def test_what_is_missing_names_its_equivalent(self):
        self.assertRaisesRegex(AttributeError, "`dag`: use `.remote", getattr, ray, "dag")
        self.assertRaisesRegex(AttributeError, "`util.collective`", getattr, ray.util, "collective")
        self.assertRaisesRegex(NotImplementedError, "conda", ray.remote, abs, runtime_env={"conda": "base"})

    def test_mobulas_own_names_and_options_mix_with_rays(self):
        named = ray.remote(cpus=0, name="mixed")(Counter).remote("aab")
        self.assertEqual(get(mobula.lookup("mixed").most_common.remote(1)), [("a", 2)])
        self.assertIsInstance(mobula.put(1), ray.ObjectRef)
        mobula.kill(named)
        self.assertRaises(mobula.ActorDiedError, ray.get, named.most_common.remote())


class Patterns(WithNode):
    def test_monte_carlo_tasks_report_to_an_async_actor(self):
        @ray.remote
        class Tally:
            def __init__(self):
                self.hits = asyncio.Queue()

            async def report(self, hits):
                await self.hits.put(hits)

            async def total(self, reports):
                return sum([await self.hits.get() for _ in range(reports)])

        @ray.remote
        def throw(seed, tally):
            draw = random.Random(seed).random
            tally.report.remote(sum(draw() ** 2 + draw() ** 2 < 1 for _ in range(10_000)))

        tally = Tally.remote()
        total = tally.total.remote(4)
        for seed in range(4):
            throw.remote(seed, tally)
        self.assertAlmostEqual(get(total) / 10_000, 3.14, delta=0.05)

    def test_map_shuffle_and_reduce(self):
        @ray.remote(num_returns=2)
        def split(line):
            return [[word for word in line.split() if len(word) % 2 == odd] for odd in (0, 1)]

        count = ray.remote(lambda *parts: Counter(word for part in parts for word in part))
        shuffled = zip(*map(split.remote, ["to be or", "not to be"]))
        counts = get([count.remote(*parts) for parts in shuffled])
        self.assertEqual(counts, [{"to": 2, "be": 2, "or": 1}, {"not": 1}])

    def test_a_parameter_server(self):
        @ray.remote
        class Server:
            weights = np.zeros(20_000)

            def step(self, *gradients):
                self.weights = self.weights - sum(gradients) / 4
                return self.weights

        server, gradient = Server.remote(), ray.remote(lambda weights, target: weights - target)
        weights = server.step.remote()
        for _ in range(10):
            weights = server.step.remote(*[gradient.remote(weights, target) for target in (1, 3)])
        np.testing.assert_allclose(get(weights), 2, atol=0.01)

    def test_divide_and_conquer_with_nested_tasks(self):
        @ray.remote
        def largest(items):
            if len(items) > 2:
                items = ray.get([largest.remote(items[::2]), largest.remote(items[1::2])])
            return max(items)

        self.assertEqual(get(largest.remote([3, 1, 9, 4, 5])), 9)

    def test_timeouts_cancellation_and_crashes(self):
        endless = ray.remote(eventually).remote(bool)
        self.assertRaises(ray.exceptions.GetTimeoutError, ray.get, endless, timeout=0)
        ray.cancel(endless)
        self.assertRaises(ray.exceptions.TaskCancelledError, get, endless)
        crash = ray.remote(max_retries=0)(os._exit).remote(1)
        self.assertRaises(ray.exceptions.WorkerCrashedError, get, crash)
