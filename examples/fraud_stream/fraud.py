"""Predicts negative ratings between traders: trains on those before 2014, and scores the rest as a stream.

python fraud.py [--input soc-sign-bitcoinotc.csv] [--kafka SERVERS]    # It continues after `kill -9`.
"""

import argparse
import json
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import ratings
import xgboost
from mobula import streams

LIVE_FROM_S = 1_388_534_400


@dataclass
class Rater:
    month: streams.Sliding = streams.sliding(days=30)
    trust: streams.Decayed = streams.decayed(days=180)

    def handle(self, event: dict[str, Any], ctx: streams.Context) -> None:
        month = self.month.at(ctx.time)  # The rating is the label, so it is added only afterwards.
        own = [month.count, month.mean(), month.min, self.trust.at(ctx.time)]
        ctx.emit({**event, "features": event.get("features", []) + own})
        self.month.add(ctx.time, event["rating"])
        self.trust.add(ctx.time, event["rating"])


class Rated(Rater):
    """The same figures for the ratings that a trader has received."""


class Scorer:
    def __init__(self) -> None:
        self.model = xgboost.Booster({"nthread": 1}, model_file="model.json")

    def score(self, events: list[dict[str, Any]]) -> list[dict[str, Any]]:
        risks = self.model.inplace_predict([event["features"] for event in events])
        return [{**event, "risk": risk} for event, risk in zip(events, risks)]


def features(source: streams.Source) -> streams.Stream:
    return source.time("time", unit="s").by("source", Rater).by("target", Rated)


def train(history: streams.Source, folder: Path) -> None:
    features(history).filter(lambda it: it["time"] < LIVE_FROM_S).write(streams.json_lines(folder)).run()
    rows = [json.loads(it) for file in sorted(folder.glob("*.jsonl")) for it in file.read_text().splitlines()]
    table = xgboost.DMatrix([row["features"] for row in rows], [row["rating"] < 0 for row in rows])
    xgboost.train({"objective": "binary:logistic", "max_depth": 3}, table, 40).save_model(folder / "new.json")
    (folder / "new.json").replace("model.json")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--input", help="a CSV file of source,target,rating,time (default: generated)")
    parser.add_argument("--kafka", help="copy the ratings to the topic `ratings` there, and score that")
    args = parser.parse_args()
    if not args.input:
        Path("generated.csv").write_text("".join(ratings.generate()))
    table = streams.csv(args.input or "generated.csv").option("names", "source,target,rating,time")
    live = history = table.option("header", "false")
    if not Path("model.json").exists():
        with TemporaryDirectory(dir=".") as folder:
            train(history, Path(folder))
    if args.kafka:
        live = topic = streams.kafka(args.kafka, "ratings")
        history.time("time", unit="s").write(topic).run("producer", journal="fraud.db")
    scored = features(history.then(1000 * LIVE_FROM_S, live)).ask(Scorer, replicas=(1, 2))
    alerts = scored.filter(lambda event: event["risk"] > 0.5).write(streams.json_lines("alerts"))
    alerts.run("fraud", journal="fraud.db")
    print("The alerts are in alerts/")
