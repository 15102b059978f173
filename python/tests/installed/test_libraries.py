"""joblib, sweeps and training."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import mobula
import skips

from support import WithNode, crash_once, eventually, get


@skips.unless_installed("sklearn")
class Joblib(WithNode):
    def test_a_grid_search_gives_the_same_scores(self):
        from joblib import parallel_config
        from sklearn import datasets, model_selection, svm

        def scores(jobs):
            search = model_selection.GridSearchCV(svm.SVC(), {"C": [0.01, 1, 10]}, n_jobs=jobs)
            return list(search.fit(*datasets.load_iris(return_X_y=True)).cv_results_["mean_test_score"])

        with parallel_config(mobula.joblib.MobulaBackend()):
            self.assertEqual(scores(-1), scores(1))
        self.assertGreater(mobula.status()["tasks"][0]["done"], 0)

    def test_errors_in_late_batches_are_raised(self):
        import mobula.joblib
        from joblib import Parallel, delayed

        for last, error in [("x", ValueError), (threading.Lock(), mobula.SerializationError)]:
            self.assertRaises(error, Parallel(2, "mobula"), map(delayed(int), [*range(30), last]))


class Sweeps(WithNode):
    def test_asha_stops_bad_trials_and_keeps_the_best_despite_a_crash(self):
        def objective(params):
            for step in range(1, 11):
                yield abs(params["x"]) + 1 / step
                crash_once(params["marker"])

        space = {"x": mobula.uniform(-1, 1), "marker": self.folder / "crashed"}
        best, trials = mobula.sweep(objective, space, trials=20, stop=mobula.Asha())
        self.assertEqual(best, min(trials, key=lambda trial: abs(trial.params["x"])))
        self.assertEqual((len(best.values), [trial.error for trial in trials]), (10, [None] * 20))
        self.assertGreater(sum(trial.pruned for trial in trials), 5)

    def test_failed_trials_are_raised_only_if_there_is_no_other(self):
        result = mobula.sweep(lambda p: 1 / p["x"], {"x": range(3)}, trials=12, maximize=True)
        self.assertEqual(result.best.params, {"x": 1})
        self.assertRaises(ZeroDivisionError, mobula.sweep, lambda p: 1 / p["x"], {"x": 0}, trials=2)

    @skips.unless_installed("optuna")
    def test_a_study_gets_every_result(self):
        import optuna

        study = optuna.create_study(direction="maximize")
        result = mobula.sweep(
            lambda p: p["x"], lambda t: {"x": t.suggest_float("x", 0, 1)}, trials=8, study=study
        )
        self.assertEqual([[t.value] for t in study.trials], [t.values for t in result.trials])
        self.assertEqual(study.best_params, result.best.params)


class Training(WithNode):
    def test_a_death_restarts_blocked_workers_from_the_newest_complete_state(self):
        def train(me):
            if me.restarts:
                return me.first_step, me.restored, os.environ["LOCAL_RANK"]
            if me.rank == 1:
                me.report(0, state="complete")
                me.report(1, shard="incomplete")
                os.kill(os.getpid(), 9)
            threading.Event().wait()

        result = mobula.train.run(train, workers=(2, 8))
        self.assertEqual(result.values, [(1, "complete", "0"), (1, "complete", "1")])
        self.assertRegex(str(*result.failures), "rank 1 .* signal 9")

    def test_a_lost_agent_is_replaced(self):
        def train(me):
            if (me.restarts, me.rank) == (0, 0):
                os.killpg(0, 9)
            me.report(0, shard=me.rank, loss=-me.rank)

        result = mobula.train.run(train, workers=2)
        self.assertEqual((result.state(), result.best("loss").rank, len(result.failures)), ([0, 1], 1, 1))

    def test_a_gang_without_room_for_all_holds_none_of_it(self):
        occupant = mobula.actor(list, cpus=1).remote()
        get(occupant.copy.remote())
        # The gang of an earlier test may still be giving its cores back.
        eventually(lambda: mobula.status()["nodes"][0]["free_cpus"] == 1)
        with ThreadPoolExecutor(1) as thread:
            result = thread.submit(mobula.train.run, lambda me: me.size, workers=2)
            eventually(mobula.reservations)
            free_cpus = mobula.status()["nodes"][0]["free_cpus"]
            mobula.kill(occupant)
        self.assertEqual((free_cpus, result.result().values), (1, [2, 2]))

    def test_lasting_failures_are_raised(self):
        self.assertRaises(ZeroDivisionError, mobula.train.run, lambda: 1 / 0, restarts=1)
        self.assertRaisesRegex(mobula.UnschedulableError, "2 of 3", mobula.train.run, print, workers=3)
