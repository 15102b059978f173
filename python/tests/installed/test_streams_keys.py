"""A stream with so many keys that it holds them encoded, and writes their windows in pieces."""

import json
from math import inf

from mobula import streams
from test_streams import StreamCase

from support import eventually

CARDS = 70_000


class ManyKeys(StreamCase):
    def test_each_window_comes_once_and_in_order_across_a_restart(self):
        folder = self.folder
        # The long text makes the results large enough for a temporary file.
        note = "x" * 300

        def run(events):
            with open(folder / "in.jsonl", "a") as file:
                for time, card, cents in events:
                    print(json.dumps({"time": time, "card": f"card-{card}", "cents": cents}), file=file)
            source = streams.json_lines(folder / "in.jsonl").follow().time("time").disorder(0)
            windows = source.idle_after(inf).group_by("card").tumbling(1)
            days = windows.aggregate(n=streams.count(), most=streams.max_of("cents"))
            noted = days.map(lambda day: {**day, "note": note}).write(streams.json_lines(folder / "out"))
            with noted.workers(2).start("cards", journal=folder / "journal.db") as stream:
                total = len((folder / "in.jsonl").read_text().splitlines())
                eventually(lambda: stream.status().records == total)

        run([*((1, card, card % 97) for card in range(CARDS)), (2, 0, 0)])
        run([*((3, card, 50) for card in range(0, CARDS, 5)), (1_001, 0, 0), (1_002, 0, 0)])
        files = sorted((folder / "out").glob("*.jsonl"))
        rows = [json.loads(line) for file in files for line in file.read_text().splitlines()]
        expected = [
            (f"card-{card}", 1 + (card % 5 == 0) + (card == 0), max(card % 97, 50 * (card % 5 == 0)))
            for card in range(CARDS)
        ]
        self.assertTrue([(it["card"], it["n"], it["most"]) for it in rows] == sorted(expected), len(rows))
