"""The folder and the stream that `fixtures/guessed-encodings` has in the middle of their work.

With the package and the program of release 0.6.0, which guessed encodings, `python stored_encodings_app.py`
has written it in an empty folder.
"""

import json
import os
from pathlib import Path

import mobula
from mobula import streams

from support import eventually

#: The encoding and the text of each file.
FILES = {
    "orders/1.csv": ("utf-8", "time,guest\n1000,Zoë\n3000,Søren\n"),
    "orders/2.csv": ("cp1252", "time,guest\n2000,Müller\n4000,Œdipe\n"),
    "dishes.csv": ("cp1252", "guest,dish\nZoë,crêpe\nSøren,smørrebrød\nMüller,Käse\nŒdipe,bœuf à 9 €\n"),
}


def fix_times() -> None:
    """A plan has the times of its files, which Git does not keep."""
    for name in FILES:
        os.utime(name, (1_000_000_000, 1_000_000_000))


def copy_orders(folder: str = "copy", **options: bool) -> None:
    mobula.read_csv("orders").write_parquet(folder, piece_rows=2, **options)


def tick(time: int) -> None:
    """The orders after this time wait for the next tick."""
    with open("ticks.jsonl", "a", encoding="utf-8") as ticks:
        print(json.dumps({"time": time, "guest": None}), file=ticks)


def meals() -> streams.Stream:
    ticks = streams.json_lines("ticks.jsonl").follow().time("time").disorder(0).idle_after(3_600)
    events = streams.csv("orders").time("time").merge(ticks)
    named = events.lookup(streams.csv("dishes.csv"), on="guest")
    return named.workers(1).checkpoint_interval(0.05).write(streams.json_lines("meals"))


if __name__ == "__main__":
    Path("orders").mkdir()
    for name, (encoding, text) in FILES.items():
        Path(name).write_text(text, encoding=encoding)
    fix_times()
    copy_orders()
    # This leaves the folder as a crash after its first piece would.
    for name in "_SUCCESS", "part-000001.parquet":
        Path("copy", name).unlink()
    mobula.init(cpus=1)
    tick(2_500)
    with meals().start("meals", journal="stream.sqlite") as stream:
        eventually(lambda: stream.status().records == 5)
