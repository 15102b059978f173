"""Mobula's side in Python. The arguments are a file, its disorder in milliseconds, and a folder."""

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from time import monotonic

from mobula import streams
from stream_job import Event, Output


@dataclass
class Card:
    spent: streams.Sliding = streams.sliding(hours=1)

    def handle(self, payment: Event, ctx: streams.Context) -> None:
        self.spent.add(ctx.time, payment["cents"])
        hour = self.spent.at(ctx.time)
        del payment["card"], payment["time"]
        payment["of_card"] = hour.count, hour.sum, hour.max
        ctx.emit(payment)


@dataclass
class Merchant:
    earned: streams.Sliding = streams.sliding(hours=1)

    def handle(self, payment: Event, ctx: streams.Context) -> None:
        self.earned.add(ctx.time, payment["cents"])
        hour = self.earned.at(ctx.time)
        of_merchant = hour.count, hour.sum, hour.max
        ctx.emit({"id": payment["id"], "of_card": payment["of_card"], "of_merchant": of_merchant})


def digest(effects: list[streams.Effect]) -> None:
    """It runs in another process, and so reports through a file."""
    output.add([effect.value for effect in effects])
    with open(folder / "output", "a") as report:
        print([output.count, output.digest, monotonic()], file=report)


file, disorder_ms, folder, output = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]), Output()
payments = streams.json_lines(file).time("time").disorder(disorder_ms / 1_000)
features = payments.by("card", Card).by("merchant", Merchant).write(streams.call(digest))
with features.start("features", journal=folder / "journal.db") as stream:
    start = monotonic()
    stream.finished()
count, total, end = json.loads((folder / "output").read_text().splitlines()[-1])
Output(count, total).report(end - start)
