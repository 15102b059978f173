"""`ray.tune`."""

import functools
import inspect
import io
import os
import shutil
import signal
import subprocess
import sys
import textwrap
import threading
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from random import Random

import mobula.ray as ray
import numpy as np
import skips
from mobula.ray import air, train, tune
from mobula.ray.air import session
from mobula.ray.train.data_parallel_trainer import DataParallelTrainer
from mobula.ray.tune import stopper
from mobula.ray.tune.integration.ray_train import TuneReportCallback
from mobula.ray.tune.logger import LoggerCallback
from mobula.ray.tune.schedulers import ASHAScheduler, MedianStoppingRule, PopulationBasedTraining
from mobula.ray.tune.search import ConcurrencyLimiter, Searcher, sample
from mobula.ray.tune.search.optuna import OptunaSearch
from mobula.ray.tune.search.variant_generator import generate_variants

from support import REPOSITORY, WithNode


def counter():
    """Counts to 4 with a checkpoint at each step, and fails at the step that a file `fail` names."""

    def count(config):
        checkpoint = tune.get_checkpoint()
        first = int(Path(checkpoint.path, "step").read_text()) + 1 if checkpoint else 1
        for step in range(first, 5):
            if Path(tune.get_context().get_trial_dir(), f"../../fail-{step}").exists():
                raise OSError("planned")
            os.makedirs("saved", exist_ok=True)
            Path("saved/step").write_text(str(step))
            metrics = {"loss": config["x"] * abs(step - 2), "first": first}
            tune.report(metrics, checkpoint=tune.Checkpoint.from_directory("saved"))

    return count


class Doubling(Searcher):
    """Suggests twice the last result, but only while no trial runs, and finishes above 8."""

    def __init__(self):
        super().__init__()
        self.last, self.running, self.seen = 0.5, None, []

    def set_search_properties(self, metric, mode, config):
        self.metric = metric
        return True

    def suggest(self, trial_id):
        if self.running:
            return None
        self.running = trial_id
        return {"a": {"x": 2 * self.last}} if self.last < 8 else self.FINISHED

    def on_trial_result(self, trial_id, result):
        self.seen.append((trial_id, result["config/a/x"]))

    def on_trial_complete(self, trial_id, result=None, error=False):
        self.last, self.running = None if error else result[self.metric], None


class Tune(WithNode):
    def fit(self, trainable, space=None, run=(), **config):
        run_config = tune.RunConfig("experiment", self.folder, **dict(run))
        tuner = tune.Tuner(
            trainable, param_space=space, tune_config=tune.TuneConfig(**config), run_config=run_config
        )
        return tuner.fit()

    def test_each_sample_has_all_combinations_of_a_nested_space(self):
        space = {
            "double": tune.sample_from(lambda spec: 2 * spec.config.sum),
            "sum": tune.sample_from(lambda config: config["model"]["width"] + config["sizes"][1]),
            "model": {"width": tune.grid_search([1, 2]), "kind": tune.choice([{"rate": tune.uniform(1, 2)}])},
            "sizes": [7, tune.grid_search([10, 20])],
        }
        trainable = tune.with_parameters(
            lambda config, offset: {"a": {"b": config["double"] + offset}}, offset=1
        )
        results = self.fit(trainable, space, num_samples=2, metric="a/b", mode="max")
        self.assertEqual([result.metrics["a"]["b"] for result in results], [23, 25, 43, 45] * 2)
        self.assertEqual(len({result.config["model"]["kind"]["rate"] for result in results}), 8)
        self.assertEqual(results.get_best_result().config["sizes"], [7, 20])
        self.assertEqual(results.get_best_result(mode="min").config["sizes"], [7, 10])

    def test_a_trial_finds_what_earlier_ones_left_in_modules_only_with_reuse_actors(self):
        def count(config):
            sys.trials = getattr(sys, "trials", 0) + 1
            return {"count": sys.trials}

        def counts(**config):
            return [it.metrics["count"] for it in self.fit(count, num_samples=6, **config)]

        self.assertEqual(counts(), [1] * 6)
        self.assertGreater(max(counts(reuse_actors=True, max_concurrent_trials=1)), 1)

    def test_distributions_have_the_bounds_of_ray(self):
        random = Random(0)
        for domain, values in [
            (tune.randint(-1, 2), {-1, 0, 1}),
            (tune.lograndint(1, 4), {1, 2, 3}),
            (tune.qrandint(1, 6, 3), {3, 6}),
            (tune.quniform(0.4, 1, 0.25), {0.5, 0.75, 1}),
        ]:
            self.assertEqual({domain(random) for _ in range(200)}, values)
        self.assertRaises(ValueError, tune.loguniform, 0, 1)

    def test_asha_stops_bad_trials_at_a_rung_and_the_others_at_max_t(self):
        def endless(config):
            while True:
                train.report({"score": config["x"]})

        scheduler = ASHAScheduler(max_t=5, grace_period=2)
        settings = {"metric": "score", "mode": "max", "max_concurrent_trials": 1}
        results = self.fit(
            endless, {"x": tune.grid_search([2, 1, float("nan"), 3])}, scheduler=scheduler, **settings
        )
        self.assertEqual([result.metrics["training_iteration"] for result in results], [5, 2, 2, 5])
        self.assertEqual(results.get_best_result().config, {"x": 3})
        self.assertRaisesRegex(
            ValueError, "lacks the metric 'loss'", self.fit, endless, {"x": 1}, metric="loss"
        )

    def test_a_restored_experiment_continues_failed_trials_from_their_checkpoints(self):
        (self.folder / "fail-3").touch()
        keeping = tune.CheckpointConfig(1, "loss", "min")
        failed = self.fit(counter(), {"x": tune.uniform(1, 2)}, {"checkpoint_config": keeping})
        self.assertIsInstance(failed.errors[0], OSError)
        (self.folder / "fail-3").unlink()
        self.assertEqual(tune.Tuner.restore(failed.experiment_path, counter()).fit().num_errors, 1)
        (result,) = tune.Tuner.restore(failed.experiment_path, counter(), resume_errored=True).fit()
        self.assertEqual((result.error, result.config), (None, failed[0].config))
        self.assertEqual((result.metrics["first"], result.metrics["training_iteration"]), (3, 4))
        kept = sorted(path.read_text() for path in Path(result.path).glob("checkpoint_*/step"))
        self.assertEqual(kept, ["2", "4"])
        self.assertEqual(Path(result.get_best_checkpoint("loss", "min").path, "step").read_text(), "2")
        self.assertEqual(self.fit(counter(), {"x": 1})[0].metrics["first"], 1)

    def test_a_restored_experiment_keeps_its_constants_and_a_misspelt_metric_is_reported(self):
        def restored(**space):
            return tune.Tuner.restore(first.experiment_path, lambda config: config, param_space=space).fit()

        scheduler = ASHAScheduler(time_attr="epoch", metric="scale", mode="min")
        settings = {
            "tune_config": tune.TuneConfig(scheduler=scheduler),
            "run_config": tune.RunConfig(storage_path=self.folder),
        }
        with redirect_stderr(io.StringIO()) as notes:
            first = tune.Tuner(lambda config: config, param_space={"scale": np.int8(1)}, **settings).fit()
            self.assertEqual(restored(scale=np.int8(100))[0].config, {"scale": 1})
        self.assertRegex(notes.getvalue(), "(?s)'epoch' of `time_attr`.*earlier values of scale")
        self.assertRaisesRegex(ValueError, "stored one in more", restored, scale=1, more=2)

    def test_an_experiment_is_restored_only_with_its_own_bounds(self):
        def space(high):
            return {"model": tune.choice([{"rate": tune.uniform(0, high)}]), "data": ray.put(1)}

        def restored(high):
            return tune.Tuner.restore(first.experiment_path, len, param_space=space(high)).fit()

        first = self.fit(lambda config: 1, space(1))
        self.assertRaisesRegex(ValueError, "has drawn model from .*rate", restored, 2)
        self.assertEqual(restored(1.0)[0].config["model"], first[0].config["model"])

    def test_a_resumed_run_takes_the_options_that_it_is_given_and_keeps_the_others(self):
        def run(**options):
            place = {"name": "resumed", "storage_path": self.folder, "resume": "AUTO"}
            return tune.run(lambda it: it, config={"x": tune.grid_search([1, 2])}, **place, **options)

        first = run(metric="x", mode="min")
        second = run(mode="max", num_samples=2)
        self.assertEqual((second.best_config, len(second.trials)), ({"x": 2}, 4))
        self.assertEqual(second.trials[0].metrics, first.trials[0].metrics)
        self.assertRaisesRegex(ValueError, "BasicVariantGenerator", run, search_alg=Doubling())
        self.assertEqual((len((last := run()).trials), last.best_config), (4, {"x": 2}))

    def test_an_experiment_of_version_1_is_restored(self):
        shutil.copytree(REPOSITORY / "python/tests/fixtures/tune-1", self.folder / "moved")
        (result,) = tune.Tuner.restore(self.folder / "moved", counter()).fit()
        self.assertEqual((result.config, result.metrics["first"], result.metrics["loss"]), ({"x": 5}, 3, 5))

    def test_a_class_restarts_from_its_checkpoint_and_saves_one_at_its_end(self):
        class Steps(tune.Trainable):
            def setup(self, config):
                self.total, self.is_restored = 0, False

            def step(self):
                if self.iteration == 3 and not self.is_restored:
                    os._exit(1)
                self.total += self.config["x"]
                return {"total": self.total, "done": self.iteration == 4}

            def save_checkpoint(self, folder):
                return {"total": self.total}

            def load_checkpoint(self, saved):
                self.total, self.is_restored = saved["total"], True

        checkpoints = tune.CheckpointConfig(checkpoint_frequency=2)
        options = {"max_failures": 1, "checkpoint_config": checkpoints, "metric": "total", "mode": "max"}
        analysis = tune.run(Steps, config={"x": 3}, storage_path=self.folder, **options)
        self.assertEqual(
            [metrics["total"] for _, metrics in analysis.best_trial.best_checkpoints], [6, 12, 15]
        )
        self.assertEqual(analysis.best_checkpoint, analysis.best_trial.checkpoint)
        self.assertRaisesRegex(tune.TuneError, "1 of 1", tune.run, lambda _: 1 / 0, storage_path=self.folder)

    def test_a_trial_has_its_resources(self):
        trainable = tune.with_resources(lambda _: {"gpus": len(ray.get_gpu_ids())}, {"cpu": 1, "gpu": 2})
        self.assertEqual(self.fit(trainable)[0].metrics["gpus"], 2)

    def test_a_trainer_is_a_trial_or_reports_from_one(self):
        def loop(config):
            for step in range(1000):
                size = train.get_context().get_world_size()
                train.report({"loss": config["x"] * config["y"] * size + step})

        def fits(config):
            run_config = train.RunConfig(storage_path=".", callbacks=[TuneReportCallback()])
            DataParallelTrainer(loop, train_loop_config=config, run_config=run_config).fit()

        trainer = DataParallelTrainer(loop, train_loop_config={"x": 1, "y": 10})
        space = {"train_loop_config": {"x": 3}, "scaling_config": train.ScalingConfig(tune.choice([2]))}
        stop = {"stop": {"training_iteration": 2}}
        self.assertEqual(self.fit(trainer, space, stop)[0].metrics["loss"], 61)
        self.assertEqual(self.fit(fits, {"x": 2, "y": 2}, stop)[0].metrics["loss"], 5)

    @skips.unless_installed("optuna", "pandas")
    def test_optuna_gets_the_results_and_begins_with_the_given_points(self):
        import optuna

        storage, point = optuna.storages.InMemoryStorage(), {"a": {"n": 4}, "x": 0.5}
        search = OptunaSearch(points_to_evaluate=[point], storage=storage, study_name="study")
        space = {"a": {"n": tune.qrandint(2, 8, 2)}, "x": tune.loguniform(0.1, 1)}
        settings = {"search_alg": ConcurrencyLimiter(search, 1), "mode": "max", "num_samples": 3}
        results = self.fit(lambda config: config["a"]["n"] * config["x"], space, **settings)
        frame, study = results.get_dataframe(), optuna.load_study(study_name="study", storage=storage)
        self.assertEqual(results[0].config, point)
        self.assertEqual(
            [trial.value for trial in study.trials], list(frame["config/a/n"] * frame["config/x"])
        )
        self.assertEqual(study.best_value, results.get_best_result().metrics["_metric"])

    def test_a_searcher_of_the_program_is_asked_again_after_a_result_and_ends_the_experiment(self):
        searcher = Doubling()
        space = {"a": {"x": tune.uniform(0, 1), "kept": 7}, "open": tune.choice([5])}
        results = self.fit(lambda config: config["a"], space, search_alg=searcher, metric="x", num_samples=9)
        self.assertEqual(
            [it.config for it in results], [{"a": {"x": x, "kept": 7}, "open": 5} for x in (1, 2, 4, 8)]
        )
        self.assertEqual(searcher.seen, [(it.trial_id, it.metrics["x"]) for it in results])
        restored = tune.Tuner.restore(results.experiment_path, len)
        self.assertRaisesRegex(NotImplementedError, "add_evaluated_point", restored.fit)

    def test_a_restored_searcher_gets_the_earlier_trials_and_one_without_ideas_ends_the_experiment(self):
        class Resuming(Doubling):
            def add_evaluated_point(self, parameters, value):
                self.last = value

        def fails_at_4(config):
            if config["a"]["x"] == 4:
                os.kill(config["driver"], signal.SIGINT)
                threading.Event().wait()
            return config["a"]

        settings = {"search_alg": Resuming(), "metric": "x", "num_samples": 3, "max_concurrent_trials": 1}
        self.assertRaises(KeyboardInterrupt, self.fit, fails_at_4, {"driver": os.getpid()}, **settings)
        results = tune.Tuner.restore(self.folder / "experiment", lambda config: config["a"]).fit()
        self.assertEqual([it.metrics["x"] for it in results], [1, 2, 4])
        silent = Doubling()
        silent.running = "for good"
        with redirect_stderr(io.StringIO()) as notes:
            self.assertEqual(len(self.fit(len, search_alg=silent)), 0)
        self.assertIn("has suggested nothing", notes.getvalue())

    @skips.unless_installed("optuna")
    def test_a_library_can_ask_a_searcher_of_tune_itself(self):
        import optuna

        storage = optuna.storages.InMemoryStorage()
        searcher = ConcurrencyLimiter(OptunaSearch(storage=storage, study_name="study"), 1)
        searcher.set_search_properties("loss", "min", {"a": {"n": tune.randint(3, 4)}, "kept": 7})
        self.assertEqual([searcher.suggest(id) for id in "ab"], [{"a": {"n": 3}, "kept": 7}, None])
        searcher.on_trial_complete("a", {"loss": 0.5})
        self.assertIsNotNone(searcher.suggest("b"))
        self.assertEqual(optuna.load_study(study_name="study", storage=storage).best_value, 0.5)

    @skips.unless_installed("optuna")
    def test_the_methods_of_a_subclass_of_a_searcher_are_called(self):
        class Shifted(OptunaSearch):
            def suggest(self, trial_id):
                return {"n": super().suggest(trial_id)["n"] + 10}

        results = self.fit(len, {"n": tune.randint(3, 4)}, search_alg=Shifted(), mode="min", num_samples=2)
        self.assertEqual([result.config for result in results], [{"n": 13}] * 2)

    def test_libraries_can_read_and_draw_the_distributions(self):
        whole, rate = tune.qrandint(2, 8, 2), tune.loguniform(0.1, 1)
        self.assertEqual((whole.sampler.q, str(whole.sampler.get_sampler())), (2, "Uniform"))
        self.assertIsInstance(rate.get_sampler(), sample.LogUniform)
        self.assertNotIsInstance(whole, sample.Float)
        self.assertNotIsInstance(tune.uniform(0, 1).sampler, sample.Integer.default_sampler_cls)
        self.assertEqual(sample.Float(0.1, 1).loguniform(), rate)
        self.assertIs(inspect.signature(whole.is_valid).parameters["value"].annotation, int)
        self.assertEqual(rate.sample(size=3, random_state=1), rate.sample(size=3, random_state=1))
        space = {"grid": tune.grid_search([1, 2]), "model": tune.choice([{"rate": rate}])}
        first, second = (spec for _, spec in generate_variants(space, constant_grid_search=True))
        self.assertEqual((first["grid"], second["grid"], first["model"]), (1, 2, second["model"]))
        self.assertTrue(rate.is_valid(first["model"]["rate"]))

    def test_callbacks_see_each_event_once_and_keep_their_files(self):
        class Log(LoggerCallback):
            def log_trial_start(self, trial):
                Path(trial.local_path, "log").write_text(trial.status)

            def log_trial_result(self, iteration, trial, result):
                events.setdefault(trial, []).append(result["loss"])

            def log_trial_save(self, trial):
                events[trial].append(Path(trial.checkpoint.path, "step").read_text())

            def log_trial_end(self, trial, failed=False):
                events.setdefault(trial, []).append((trial.status, failed))

        events = {}
        run = {
            "callbacks": [Log()],
            "stop": {"training_iteration": 2},
            "failure_config": tune.FailureConfig(1),
        }
        results = self.fit(counter(), {"x": tune.grid_search([3, None])}, run)
        self.assertEqual(
            {trial.config["x"]: its for trial, its in events.items()},
            {3: [3, "1", 0, "2", ("TERMINATED", False)], None: [("ERROR", True)]},
        )
        self.assertEqual([Path(it.path, "log").read_text() for it in results], ["RUNNING"] * 2)

    def test_a_reporter_prints_the_trials_unless_it_is_silenced(self):
        def printed(**run):
            with redirect_stdout(io.StringIO()) as output:
                space = {"x": tune.grid_search([1, 4])}
                self.fit(lambda config: {"loss": 1 / config["x"]}, space, run, metric="loss", mode="min")
            return output.getvalue()

        reporter = tune.CLIReporter(metric_columns={"loss": "L"}, sort_by_metric=True)
        table = r"2 TERMINATED\ntrial +status +x +L\n\w+1 +TERMINATED +4 +0.25\n\w+0 +TERMINATED +1 +1\n"
        self.assertRegex(
            printed(progress_reporter=reporter), table + r"The best trial is \w+1, with loss = 0.25"
        )
        self.assertRegex(printed(verbose=1), "status +x +training_iteration +loss")
        self.assertEqual(printed(progress_reporter=reporter, verbose=0) + printed(), "")

    def test_the_median_rule_stops_a_trial_that_is_worse_than_half_of_the_others(self):
        rule = MedianStoppingRule("training_iteration", grace_period=2, min_samples_required=2)
        settings = {"scheduler": rule, "mode": "min", "max_concurrent_trials": 1}
        results = self.fit(
            lambda config: iter([config["x"]] * 4), {"x": tune.grid_search([1, 5, 4, 2])}, **settings
        )
        self.assertEqual([it.metrics["training_iteration"] for it in results], [4, 4, 2, 4])

    def test_stoppers_end_trials_at_a_plateau_or_a_count_and_the_experiment_in_time(self):
        stop = stopper.CombinedStopper(
            stopper.TrialPlateauStopper(
                "_metric", num_results=2, grace_period=3, metric_threshold=5, mode="min"
            ),
            stopper.MaximumIterationStopper(5),
        )
        space = {"values": tune.grid_search([[1] * 9, [4, 3, 2] + [2] * 6, [9] * 9])}
        results = self.fit(lambda config: iter(config["values"]), space, {"stop": stop})
        self.assertEqual([it.metrics["training_iteration"] for it in results], [3, 4, 5])
        self.assertEqual(len(self.fit(len, {}, {"stop": stopper.TimeoutStopper(0)}, num_samples=-1)), 0)

    def test_the_earlier_names_of_functions_and_options_act(self):
        def objective(config, step):
            session.report({"id": session.get_trial_id(), "gpus": len(ray.get_gpu_ids()), "step": step})

        inner = tune.with_resources(tune.with_parameters(objective, step=2), {"gpu": 1})
        outer = functools.wraps(inner)(lambda config: inner(config))
        (result,) = tune.Tuner(outer, run_config=air.RunConfig(storage_path=self.folder)).fit()
        self.assertEqual([result.metrics[it] for it in ("id", "gpus", "step")], [result.trial_id, 1, 2])
        self.assertEqual(outer.__name__, "objective")
        options = {"keep_checkpoints_num": 1, "checkpoint_score_attr": "min-loss", "local_dir": self.folder}
        (trial,) = tune.run(counter(), config={"x": 1}, **options).trials
        self.assertEqual([metrics["training_iteration"] for _, metrics in trial.best_checkpoints], [2, 4])
        self.assertTrue(Path(trial.path).is_relative_to(self.folder))

    def test_names_are_found_where_ray_has_them_and_a_missing_one_says_what_to_use(self):
        program = """
            from ray.air.config import RunConfig
            from ray.tune.experiment.trial import Trial
            from ray.tune.schedulers.async_hyperband import ASHAScheduler
            from ray.tune.utils.util import flatten_dict, unflatten_dict
            from ray import tune

            assert (RunConfig, ASHAScheduler) == (tune.RunConfig, tune.schedulers.ASHAScheduler)
            assert unflatten_dict(flatten_dict({"a": {"b": 1}})) == {"a": {"b": 1}}
            assert not hasattr(tune.stopper, "Other")
            for missing in "stopper import Other", "schedulers import Other", "schedulers.pb2 import PB2":
                try:
                    exec(f"from ray.tune.{missing}")
                except ImportError as error:
                    print(str(error).partition(": use ")[2][:15])
        """
        command = [sys.executable, "-m", "mobula.ray", "-c", textwrap.dedent(program)]
        hints = subprocess.check_output(command, text=True).splitlines()
        self.assertEqual(hints, ["a `Stopper` of ", "`ASHAScheduler`", "`ASHAScheduler`"])
        self.assertRaisesRegex(NotImplementedError, "use `ASHAScheduler`", PopulationBasedTraining)

    @skips.unless_installed("dask")
    def test_dask_runs_its_tasks_in_workers_while_it_is_enabled(self):
        import dask
        from mobula.ray.util.dask import enable_dask_on_ray

        with enable_dask_on_ray():
            self.assertNotEqual(dask.delayed(os.getpid)().compute(), os.getpid())
        self.assertEqual(dask.delayed(os.getpid)().compute(), os.getpid())

    def test_what_is_missing_is_refused_before_a_trial_starts(self):
        for text, arguments in [
            ("no scheduler", {"scheduler": "pbt"}),
            ("no scheduler", {"scheduler": type("Own", (ASHAScheduler,), {"on_trial_result": print})()}),
            ("no searcher", {"search_alg": object()}),
            ("no callbacks", {"callbacks": [object()]}),
            ("on_step_end", {"callbacks": [type("Steps", (tune.Callback,), {"on_step_end": print})()]}),
            ("export_formats", {"export_formats": ["model"]}),
            ("trial_name_creator", {"trial_name_creator": str}),
            ("only a dictionary", {"resources_per_trial": len}),
        ]:
            self.assertRaisesRegex(
                NotImplementedError, text, tune.run, len, storage_path=self.folder, **arguments
            )
        self.assertEqual(os.listdir(self.folder), [])
