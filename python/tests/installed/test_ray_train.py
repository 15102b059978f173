"""The layer `ray.train`, as far as it needs no PyTorch."""

import os
from pathlib import Path

import mobula
import skips
from mobula.ray import data, train
from mobula.ray.train import Checkpoint, CheckpointConfig, FailureConfig, RunConfig, ScalingConfig
from mobula.ray.train.data_parallel_trainer import DataParallelTrainer

from support import WithNode

LOSSES = [5, 1, 4, 3, 2]


def save_parts(config):
    """Each worker adds a file to the checkpoints, and rank 1 dies once after the epoch `crash`."""
    rank, checkpoint = train.get_context().get_world_rank(), train.get_checkpoint()
    first = int(Path(checkpoint.path, str(rank)).read_text()) + 1 if checkpoint else 0
    own = config["scratch"] / str(rank)
    own.mkdir(exist_ok=True)
    for epoch in range(first, config["epochs"]):
        (own / str(rank)).write_text(str(epoch))
        train.report({"loss": LOSSES[epoch] + 10 * rank, "first": first}, Checkpoint.from_directory(own))
        if (epoch, rank) == (config.get("crash"), 1):
            os._exit(1)
        train.report({"epoch": epoch})


class Trainers(WithNode):
    def fit(self, function, config=None, *, scaling=None, datasets=None, dataset_config=None, **run):
        return DataParallelTrainer(
            function,
            train_loop_config={"scratch": self.folder, **(config or {})},
            scaling_config=scaling or ScalingConfig(num_workers=2),
            run_config=RunConfig(name="run", storage_path=self.folder, **run),
            datasets=datasets,
            dataset_config=dataset_config,
        ).fit()

    def test_a_run_continues_after_a_failure_and_in_a_later_fit_and_keeps_the_best_checkpoints(self):
        keeping = CheckpointConfig(1, "loss", "min")
        options = {"checkpoint_config": keeping, "failure_config": FailureConfig(max_failures=1)}
        self.fit(save_parts, {"epochs": 3, "crash": 1}, **options)
        result = self.fit(save_parts, {"epochs": 5}, **options)
        self.assertEqual([it["first"] for it in result._reports if "loss" in it], [0, 0, 2, 3, 3])
        self.assertEqual((result.metrics, result.path), ({"epoch": 4}, str(self.folder / "run")))
        self.assertEqual([metrics["loss"] for _, metrics in result.best_checkpoints], [1, 2])
        stored = {Checkpoint(it) for it in (self.folder / "run").glob("checkpoint_*")}
        self.assertEqual(stored, {result.get_best_checkpoint("loss", "min"), result.checkpoint})
        self.assertEqual(train.Result.from_path(result.path).best_checkpoints, result.best_checkpoints)
        with result.checkpoint.as_directory() as folder:
            self.assertEqual({it.name: it.read_text() for it in Path(folder).iterdir()}, {"0": "4", "1": "4"})

    def test_a_report_that_fails_halfway_leaves_nothing_and_a_checkpoint_is_not_private(self):
        def save(config):
            own, is_first = config["scratch"] / "own", not (config["scratch"] / "own").exists()
            own.mkdir(0o700, exist_ok=True)
            (own / "model").mkdir(exist_ok=True)
            (own / "model/weights").write_text(str(is_first))
            if is_first:
                (own / "model/broken").symlink_to("nowhere")
            else:
                (own / "model/broken").unlink()
            train.report({}, Checkpoint.from_directory(own))

        result = self.fit(save, scaling=ScalingConfig(), failure_config=FailureConfig(max_failures=1))
        self.assertEqual([it.read_text() for it in Path(result.path).rglob("weights")], ["False"])
        self.assertEqual(os.stat(result.checkpoint.path).st_mode, os.stat(result.path).st_mode)

    def test_a_failure_is_raised_with_its_cause_after_the_callbacks_have_seen_the_reports(self):
        class Collect(train.UserCallback):
            def after_report(self, run_context, metrics, checkpoint):
                seen.append(metrics)

        def fail():
            context = train.get_context()
            train.report({"local": context.get_local_rank(), "gpus": len(mobula.gpus())})
            train.report({})
            raise KeyError("the cause")

        seen, scaling = [], ScalingConfig(2, use_gpu=True, placement_strategy="STRICT_PACK")
        with self.assertRaises(train.TrainingFailedError) as caught:
            self.fit(fail, scaling=scaling, callbacks=[Collect()])
        self.assertIsInstance(caught.exception.__cause__, KeyError)
        self.assertEqual(seen[0], [{"local": 0, "gpus": 1}, {"local": 1, "gpus": 1}])

    @skips.unless_installed("pyarrow")
    def test_each_worker_reads_its_shard_as_often_as_it_likes(self):
        def read():
            batches = train.get_dataset_shard("train").iter_batches(batch_size=2, drop_last=True)
            train.report({"lengths": [len(it["item"]) for _ in range(2) for it in batches]})

        result = self.fit(read, datasets={"train": mobula.from_items(range(10))})
        self.assertEqual(result.metrics, {"lengths": [2] * 4})

    @skips.unless_installed("pyarrow")
    def test_the_shards_of_a_dataset_are_equally_long_and_do_not_overlap(self):
        def read():
            ids = {
                name: train.get_dataset_shard(name).iter_rows() for name in ("mapped", "filtered", "whole")
            }
            train.report({name: [row["id"] for row in rows] for name, rows in ids.items()})

        class Collect(train.UserCallback):
            def after_report(self, run_context, metrics, checkpoint):
                seen.extend(metrics)

        seen, numbers = [], data.range(9)
        filtered = numbers.filter(lambda row: row["id"] < 5).random_shuffle()
        mapped = numbers.map(lambda row: {"id": -row["id"]})
        datasets = {"mapped": mapped, "filtered": filtered, "whole": numbers.limit(3)}
        config = train.DataConfig(["mapped", "filtered"])
        self.fit(read, datasets=datasets, dataset_config=config, callbacks=[Collect()])
        self.assertEqual([it["whole"] for it in seen], [[0, 1, 2]] * 2)
        self.assertEqual([it["mapped"] for it in seen], [[0, -1, -2, -3], [-4, -5, -6, -7]])
        first, second = (it["filtered"] for it in seen)
        self.assertEqual((len(first), len(second), len({*first, *second} & {*range(5)})), (2, 2, 4))

    @skips.unless_installed("pyarrow")
    def test_a_dataset_is_computed_again_in_each_epoch_unless_it_is_materialized(self):
        def read():
            def epochs(shard):
                return len({tuple(row["id"] for row in shard.iter_rows()) for _ in range(3)})

            train.report({name: epochs(train.get_dataset_shard(name)) for name in ("shuffled", "kept")})

        shuffled = data.range(100).random_shuffle()
        result = self.fit(read, datasets={"shuffled": shuffled, "kept": shuffled.materialize()})
        self.assertEqual(result.metrics, {"shuffled": 3, "kept": 1})

    def test_what_the_layer_lacks_is_refused(self):
        for name, use in {
            "dataset_config": lambda: DataParallelTrainer(lambda: None, dataset_config=object()),
            "s3://": lambda: RunConfig(storage_path="s3://bucket"),
            "at_end": lambda: self.fit(os.getpid, checkpoint_config=CheckpointConfig(checkpoint_at_end=True)),
            "trainer_resources": lambda: ScalingConfig(trainer_resources={"CPU": 1}),
            "stop": lambda: self.fit(lambda: None, stop={"loss": 0}),
        }.items():
            self.assertRaisesRegex(NotImplementedError, name, use)
        contradictory = ScalingConfig(resources_per_worker={"GPU": 1})
        self.assertRaisesRegex(ValueError, "use_gpu", self.fit, lambda: None, scaling=contradictory)
        self.assertRaisesRegex(RuntimeError, "only in a function that a trainer", train.report, {})
