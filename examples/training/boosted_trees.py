"""Trains one XGBoost model on two workers, each with half of the rows."""

import os
import signal
import sys
from typing import Any

import mobula
import xgboost
from mobula.train import Worker, run
from sklearn.datasets import load_breast_cancer
from xgboost.tracker import RabitTracker

ROUNDS = 10
PARAMETERS = {"objective": "binary:logistic", "max_depth": 3, "base_score": 0.5}


def train(me: Worker, rows: Any, labels: Any, kill_at: int) -> None:
    host, port = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
    if me.rank == 0:
        tracker = RabitTracker(me.size, host, port, sortby="task")
        tracker.start()
    xgboost.collective.init(
        dmlc_tracker_uri=host, dmlc_tracker_port=port, dmlc_task_id=str(me.rank), dmlc_retry=8
    )
    part, model = xgboost.DMatrix(rows[me.rank :: me.size], labels[me.rank :: me.size]), me.restored
    for step in range(me.first_step, ROUNDS):
        if (step, me.rank, me.restarts) == (kill_at, 1, 0):
            os.kill(os.getpid(), signal.SIGKILL)
        model = xgboost.train(PARAMETERS, part, 1, xgb_model=model).save_raw()
        me.report(step, state=model if me.rank == 0 else None)
    xgboost.collective.finalize()
    if me.rank == 0:
        tracker.wait_for()


def main() -> None:
    mobula.init(cpus=2)
    rows, labels = load_breast_cancer(return_X_y=True)
    calm, killed = (run(train, args=[rows[:400], labels[:400], at], workers=2) for at in (-1, ROUNDS // 2))
    scores = xgboost.Booster(model_file=killed.state()).inplace_predict(rows[400:])
    is_same = calm.state() == killed.state()
    print(f"accuracy {((scores > 0.5) == labels[400:]).mean():.3f}; the same model with a kill: {is_same}")
    sys.exit(not is_same or not killed.failures)


if __name__ == "__main__":
    main()
