"""A small program for each of four libraries, whose own tests need much more than Ray Core."""

import numpy as np
import pytest
import ray


@pytest.fixture(autouse=True)
def own_node():
    yield
    ray.shutdown()


def test_daft_joins_and_groups_on_its_ray_runner():
    import daft

    ray.init(num_cpus=2)
    daft.set_runner_ray()
    sales = daft.from_pydict({"shop": [n % 3 for n in range(300)], "amount": list(range(300))})
    shops = daft.from_pydict({"shop": [0, 1, 2], "name": ["a", "b", "c"]})
    totals = sales.into_partitions(4).join(shops, on="shop").groupby("name").sum("amount").sort("name")
    assert totals.to_pydict() == {
        "name": ["a", "b", "c"],
        "amount": [sum(range(n, 300, 3)) for n in range(3)],
    }


def test_hamilton_runs_each_node_of_a_graph_as_a_task():
    from hamilton import ad_hoc_utils, base, driver
    from hamilton.plugins.h_ray import RayGraphAdapter

    def doubled(number: int) -> int:
        return 2 * number

    def total(doubled: int, number: int) -> int:
        return doubled + number

    ray.init(num_cpus=2)
    graph = ad_hoc_utils.create_temporary_module(doubled, total)
    ray.cloudpickle.register_pickle_by_value(graph)
    runner = driver.Driver({}, graph, adapter=RayGraphAdapter(result_builder=base.DictResult()))
    assert runner.execute(["doubled", "total"], inputs={"number": 7}) == {"doubled": 14, "total": 21}


def test_flower_averages_its_simulated_clients():
    import flwr

    class Client(flwr.client.NumPyClient):
        def __init__(self, number):
            self.number = number

        def get_parameters(self, config):
            return [np.zeros(2)]

        def fit(self, parameters, config):
            return [parameters[0] + self.number], 1, {}

        def evaluate(self, parameters, config):
            return float(parameters[0][0]), 1, {}

    history = flwr.simulation.start_simulation(
        client_fn=lambda context: Client(int(context.node_config["partition-id"])).to_client(),
        num_clients=3,
        config=flwr.server.ServerConfig(num_rounds=2),
        ray_init_args={"num_cpus": 2},
    )
    assert history.losses_distributed == [(1, pytest.approx(1)), (2, pytest.approx(2))]


def test_prefect_runs_dependent_tasks():
    from prefect import flow, task
    from prefect_ray import RayTaskRunner

    @task
    def square(number):
        return number * number

    @task
    def total(numbers):
        return sum(numbers)

    @flow(task_runner=RayTaskRunner(init_kwargs={"num_cpus": 1}))
    def squares():
        return total.submit([square.submit(number) for number in range(4)]).result()

    assert squares() == 14
    assert not ray.is_initialized()
