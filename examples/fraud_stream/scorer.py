"""The model of `main.rs`: XGBoost in a supervised process, trained on the features in a folder."""

import json
from pathlib import Path
from typing import Any

import xgboost
from mobula import Actor, serve


class Scorer(Actor):
    def __init__(self, folder: str) -> None:
        files = sorted(Path(folder).glob("*.jsonl"))
        rows = [json.loads(line) for file in files for line in file.read_text().splitlines()]
        if not rows:
            raise ValueError("the input has no ratings before 2014 to train on")
        table = xgboost.DMatrix([row["features"] for row in rows], [row["rating"] < 0 for row in rows])
        self.model = xgboost.train({"objective": "binary:logistic", "max_depth": 3, "nthread": 1}, table, 40)

    def score(self, ratings: list[dict[str, Any]]) -> list[dict[str, Any]]:
        risks = self.model.inplace_predict([rating["features"] for rating in ratings])
        return [{**rating, "risk": risk} for rating, risk in zip(ratings, risks)]


serve(Scorer)
