"""Writes six hours of a made-up shop to a folder. One event in twenty arrives up to 20 minutes late."""

from __future__ import annotations

import json
import random
import sys
from pathlib import Path

START_MS, MINUTE_MS = 1_767_225_600_000, 60_000
CATEGORIES, ITEMS, USERS, IMPRESSIONS = ["garden", "kitchen", "sport"], 60, 300, 6_000


def write_as_arrived(path: Path, events: list[dict[str, int | str]], chance: random.Random) -> None:
    def arrival(event: dict[str, int | str]) -> int:
        return int(event["time"]) + (chance.randrange(20 * MINUTE_MS) if chance.random() < 0.05 else 0)

    path.write_text("".join(json.dumps(event) + "\n" for event in sorted(events, key=arrival)))


def generate(folder: Path) -> None:
    chance = random.Random(0)
    impressions: list[dict[str, int | str]] = []
    clicks: list[dict[str, int | str]] = []
    for number in range(IMPRESSIONS):
        time = START_MS + chance.randrange(360 * MINUTE_MS)
        item = f"item-{int(ITEMS * chance.random() ** 2)}"
        impressions.append(
            {"time": time, "impression_id": number, "user_id": chance.randrange(USERS), "item": item}
        )
        if chance.random() < 0.4:
            clicks.append({"time": time + chance.randrange(12 * MINUTE_MS), "impression_id": number})
    folder.mkdir(parents=True, exist_ok=True)
    write_as_arrived(folder / "impressions.jsonl", impressions, chance)
    write_as_arrived(folder / "clicks.jsonl", clicks, chance)
    rows = (f"item-{number},{CATEGORIES[number % len(CATEGORIES)]}\n" for number in range(ITEMS))
    (folder / "items.csv").write_text("item,category\n" + "".join(rows))


if __name__ == "__main__":
    generate(Path(sys.argv[1]))
