"""Sweeps that report states, continue from a folder, and have gangs as their trials."""

import io
import json
import shutil
import sys
import zipfile
from contextlib import closing, redirect_stderr
from dataclasses import make_dataclass
from unittest import mock

import mobula
import numpy as np
import skips
from mobula._sweeps.searches import RandomSearch
from mobula.sweeps import Grid, each_trial, load
from mobula.train import CheckpointError

from support import REPOSITORY, WithNode, crash_once

FIXTURE = REPOSITORY / "python/tests/fixtures/sweep-1"
KILLED_ONCE = """
    import os, pathlib, time, mobula

    def objective(me, params):
        for step in range(me.steps, 3):
            with open("steps", "a") as file:
                print(me.number, step, me.restored, file=file)
            me.report(params["x"] + step, state=step)
            if (me.number, step) == (1, 1):
                os.kill(params["driver"], 9)
                time.sleep(600)

    mobula.init(cpus=1)
    space = {"x": mobula.uniform(0, 1), "driver": os.getpid()}
    result = mobula.sweep(objective, space, trials=3, checkpoints="sweep")
    print([trial.values for trial in result.trials])
"""


class Sweeps(WithNode):
    def setUp(self):
        super().setUp()
        self.notes = io.StringIO()
        redirection = redirect_stderr(self.notes)
        redirection.__enter__()
        self.addCleanup(redirection.__exit__, None, None, None)

    def test_trials_that_fill_the_cores_can_be_gangs_and_be_stopped(self):
        def objective(me, params):
            def train(worker):
                for step in range(2):
                    if worker.rank == 0:
                        worker.report(step, loss=params["x"] + worker.size)

            mobula.train.run(train, workers=2, on_report=lambda report: me.report(report.metrics["loss"]))

        trials = mobula.sweep(objective, {"x": Grid([0, 5])}, stop=lambda trial: trial.values[-1] > 5).trials
        self.assertEqual([(it.values, it.pruned) for it in trials], [([2, 2], False), ([7], True)])

    def test_a_trial_finds_what_earlier_ones_left_in_modules_only_if_its_sweep_reuses_processes(self):
        def objective(params):
            sys.trials = getattr(sys, "trials", 0) + 1
            if params["fails"]:
                raise OSError
            return sys.trials

        def counts(**options):
            result = mobula.sweep(objective, {"fails": Grid([False, True])}, trials=12, parallel=1, **options)
            return [value for trial in result.trials for value in trial.values]

        self.assertGreater(max(counts(reuse_processes=True)), 1)
        self.assertEqual(counts(reuse_processes=True)[0], 1)
        self.assertEqual(counts(), [1] * 6)

    def test_after_the_death_of_the_driver_no_step_is_repeated(self):
        self.assertEqual(self.run_program(KILLED_ONCE).returncode, -9)
        second = self.run_program(KILLED_ONCE)
        self.assertIn("of which 1 trials have ended", second.stderr)
        steps = [f"{number} {step} None" for number in range(3) for step in range(3)]
        steps[5] = "1 2 1"
        self.assertEqual((self.folder / "steps").read_text().splitlines(), steps)
        undisturbed = mobula.sweep(
            lambda p: iter([p["x"] + n for n in range(3)]), {"x": mobula.uniform(0, 1)}, trials=3
        )
        self.assertEqual(second.stdout.strip(), str([trial.values for trial in undisturbed.trials]))

    def test_failed_trials_are_counted_and_run_again_only_on_request(self):
        def sweep(offset, **options):
            space = {"x": Grid([0, 1, 2]), "unstorable": mobula.put(offset)}
            objective = lambda p: 1 / (p["x"] + mobula.get(p["unstorable"]))  # noqa: E731
            return mobula.sweep(objective, space, checkpoints=self.folder, **options)

        self.assertEqual([trial.number for trial in sweep(0).failed], [0])
        self.assertIn("1 of 3 trials failed", self.notes.getvalue())
        self.assertIsInstance(sweep(4).failed[0].error, ZeroDivisionError)
        self.assertEqual([it.values for it in sweep(4, failed="continue").trials], [[0.25], [1], [0.5]])

    def test_a_trial_continues_from_its_state_after_a_crash_and_after_an_exception(self):
        def objective(me, params):
            me.report(me.steps, state=me.steps, restored=me.restored)
            me.report(-1)
            crash_once(params["marker"])
            if me.restored == 0:
                raise OSError

        best = mobula.sweep(objective, {"marker": self.folder / "crashed"}, trials=1, restarts=1).best
        self.assertEqual((best.values, best.state()), ([0, 1, 2, -1], 2))
        self.assertEqual([report.get("restored") for report in best.reports], [None, 0, 1, None])

    def test_asha_remembers_the_rungs_of_an_earlier_driver(self):
        def sweep(trials):
            options = {"trials": trials, "stop": mobula.Asha(), "checkpoints": self.folder}
            return mobula.sweep(lambda p: iter([p["x"]] * 2), {"x": Grid([1, 2])}, **options).trials

        sweep(1)
        self.assertEqual([trial.values for trial in sweep(2)], [[1, 1], [2]])

    def test_each_bracket_of_asha_has_its_own_grace_and_rivals(self):
        asha = mobula.Asha(brackets=2)
        self.assertEqual([asha.is_rung(step, trial=1) for step in (1, 3)], [False, True])
        self.assertEqual([asha.continues(trial, 3, loss=trial) for trial in range(3)], [True, True, False])

    def test_the_rungs_of_a_factor_with_a_fraction_are_rounded_up(self):
        self.assertEqual(list(filter(mobula.Asha(factor=2.5).is_rung, range(1, 20))), [1, 3, 7, 16])

    @skips.unless_installed("optuna")
    def test_a_study_has_each_result_once_whether_it_is_new_or_has_kept_them(self):
        import optuna

        def sweep(study, trials):
            space = lambda trial: {"renamed": trial.suggest_float("x", 0, 1)}  # noqa: E731
            result = mobula.sweep(
                lambda p: p["renamed"], space, study=study, trials=trials, checkpoints=self.folder
            )
            values = [trial.values[0] for trial in result.trials]
            self.assertEqual([(it.params["x"], it.value) for it in study.trials], list(zip(values, values)))
            self.assertEqual(len(set(values)), trials)

        first, second = (optuna.create_study(sampler=optuna.samplers.RandomSampler(0)) for _ in range(2))
        sweep(first, 2)
        sweep(first, 3)
        sweep(second, 4)

    def test_a_folder_of_version_1_continues(self):
        def objective(me, params):
            me.report(params["x"], restored=me.restored)

        shutil.copytree(FIXTURE, self.folder, dirs_exist_ok=True)
        done, failed, resumed = mobula.sweep(
            objective, {"x": Grid([1, 2, 3])}, checkpoints=self.folder
        ).trials
        self.assertEqual((done.values, done.state(), repr(failed.error)), ([10], "one", "KeyError(2)"))
        self.assertEqual(resumed.reports, [{"value": 30}, {"value": 3, "restored": "three"}])

    def test_a_sweep_continues_only_with_grids_that_keep_its_stored_trials_in_place(self):
        def sweep(a, b):
            return mobula.sweep(len, {"a": Grid(a), "b": Grid(b)}, checkpoints=self.folder).trials

        sweep([1, 2], [10, 20])
        for changed in [1, 2, 3], [7, 8]:
            self.assertRaisesRegex(CheckpointError, "other grids", sweep, changed, [10, 20])
        self.assertEqual(len({tuple(trial.params.values()) for trial in sweep([1, 2], [10, 20, 30])}), 6)

    def test_a_grid_is_compared_by_its_values_even_if_they_are_not_plain(self):
        def sweep(value, folder):
            return mobula.sweep(len, {"x": Grid([value])}, checkpoints=self.folder / folder).trials

        layer = make_dataclass("Layer", ["width"])
        kinds = [np.float64, lambda n: {"sizes": {n}}, lambda n: layer(np.full(200, n))]
        for index, make in enumerate(kinds):
            for _ in range(2):
                sweep(make(1), str(index))
            self.assertRaisesRegex(CheckpointError, "other grids", sweep, make(2), str(index))
        earlier_memo = {"x": (0, None)}
        self.assertEqual(RandomSearch({"x": Grid([{}])}, 0).ask(0, earlier_memo)[0], {"x": {}})

    def test_a_report_has_its_metrics_as_they_were(self):
        def objective(me, params):
            seen = []
            for step in range(2):
                seen.append(step)
                me.report(step, seen=seen, data=mobula.put(step))

        reports = mobula.sweep(objective, {}, trials=1).best.reports
        self.assertEqual([(it["seen"], mobula.get(it["data"])) for it in reports], [([0], 0), ([0, 1], 1)])

    def test_a_sweep_continues_only_with_the_bounds_of_its_stored_trials(self):
        def sweep(trials=2, **changes):
            space = {"rate": mobula.uniform(1, 2), "kind": ["a", "b"], "size": range(4), "epochs": 3}
            return mobula.sweep(len, {**space, **changes}, trials=trials, checkpoints=self.folder).trials

        first = sweep()
        for changes in [
            {"rate": mobula.uniform(10, 20)},
            {"rate": mobula.uniform(0, 20)},
            {"rate": mobula.loguniform(1, 2)},
            {"rate": 1.5},
            {"kind": ["a", "b", "c"]},
            {"size": range(5)},
            {"epochs": [3, 4]},
        ]:
            self.assertRaisesRegex(CheckpointError, f"has drawn {next(iter(changes))} from", sweep, **changes)
        self.assertEqual(sweep(3, rate=mobula.uniform(1.0, 2.0), kind=["b", "a"])[:2], first)
        self.assertNotIn("keep", self.notes.getvalue())
        self.assertEqual([trial.params["epochs"] for trial in sweep(4, epochs=5)], [3, 3, 3, 5])
        self.assertEqual(self.notes.getvalue().count("keep epochs=3, and only new ones get 5"), 1)
        sweep(4, epochs=np.int64(3))
        self.assertRegex(self.notes.getvalue(), "keep epochs=5, and only new ones get .*3")

    def test_a_sweep_says_if_its_stored_trials_come_from_other_code(self):
        source = "def loss(x): return x + 1\ndef objective(p): return run and loss(p['x'])\n"
        source += "def draw(random): return 2"

        def notes_of(source, run):
            exec(source, script := {"__name__": "__main__", "run": run})
            self.notes.truncate(self.notes.seek(0))
            mobula.sweep(script["objective"], {"x": script["draw"]}, trials=1, checkpoints=self.folder)
            return self.notes.getvalue()

        notes_of(source, "first")
        self.assertNotIn("has changed", notes_of(f"# Moved down.\n{source}", "second"))
        self.assertNotIn("changed", notes_of(f"# Moved down.\n{source}", "first"))
        self.assertIn("values or modules that the objective uses", notes_of(source, "second"))
        self.assertIn("the objective has changed", notes_of(source.replace("+ 1", "- 1"), "first"))
        self.assertIn("the space has changed", notes_of(source.replace("2", "3"), "first"))
        with mock.patch("sys.implementation.cache_tag", "cpython-30"):
            self.assertIn("ran under another version of Python", notes_of(source, "first"))

    def test_trials_that_were_stored_without_bounds_must_lie_within_the_new_ones(self):
        def sweep(low, high):
            space = {"x": mobula.uniform(low, high)}
            return mobula.sweep(len, space, trials=2, checkpoints=self.folder).trials

        first = sweep(0, 1)
        for path in self.folder.glob("trial-*.zip"):
            with zipfile.ZipFile(path) as archive:
                parts = {name: archive.read(name) for name in archive.namelist()}
            summary = json.loads(parts["trial.json"])
            del summary["bounds"]
            with zipfile.ZipFile(path, "w") as archive:
                for name, part in {**parts, "trial.json": json.dumps(summary)}.items():
                    archive.writestr(name, part)
        self.assertRaisesRegex(CheckpointError, r"x from outside uniform\(10, 20\)", sweep, 10, 20)
        self.assertEqual(sweep(0, 1), first)

    @skips.unless_installed("optuna")
    def test_a_study_continues_only_with_the_bounds_of_its_stored_trials(self):
        import optuna

        def sweep(study, high):
            space = lambda trial: {"x": 10 ** trial.suggest_float("x", 0, high)}  # noqa: E731
            return mobula.sweep(len, space, study=study, trials=2, checkpoints=self.folder).trials

        kept = optuna.create_study()
        first = sweep(kept, 1)
        for study in kept, optuna.create_study():
            self.assertRaisesRegex(CheckpointError, r"x from uniform\(0, 1\), and not", sweep, study, 2)
            self.assertEqual(sweep(study, 1), first)

    def test_the_habits_of_other_libraries_are_refused_with_a_remedy(self):
        for remedy, objective, space, options in [
            ("True or False", len, {}, {"maximize": "min"}),
            ("Asha[(]", len, {}, {"stop": mobula.Asha}),
            ("options are .*maximize.*trials", len, {}, {"num_samples": 2}),
            ("flat", len, {"optimizer": {"rate": mobula.uniform(0, 1)}}, {}),
            ("flat", len, {"optimizer": {"rate": Grid([1])}}, {}),
            ("one number", lambda _: {"loss": 1}, {}, {"trials": 1}),
        ]:
            self.assertRaisesRegex(TypeError, remedy, mobula.sweep, objective, space, **options)

    def test_a_folder_that_cannot_be_continued_is_refused_and_a_damaged_trial_runs_again(self):
        def sweep(name):
            return each_trial(lambda p: p[name], {name: Grid([1, 2])}, checkpoints=self.folder)

        shutil.copytree(FIXTURE, self.folder, dirs_exist_ok=True)
        self.assertRaisesRegex(CheckpointError, "has a sweep over x", next, sweep("y"))
        with closing(sweep("x")) as first:
            next(first)
            self.assertRaisesRegex(CheckpointError, "another run", next, sweep("x"))
        (self.folder / "trial-000000.zip").write_bytes(b"damaged")
        self.assertEqual({trial.number: trial.values for trial in sweep("x")}[0], [1])
        with zipfile.ZipFile(self.folder / "trial-000000.zip", "w") as archive:
            archive.writestr("trial.json", '{"version": 2}')
        self.assertRaisesRegex(CheckpointError, "upgrade Mobula", load, self.folder)
