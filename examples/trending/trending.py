"""Keeps the ten most clicked items of each category, and the visits of each user, in PostgreSQL.

    python examples/trending/generate.py shop/
    psql "$DATABASE_URL" --file examples/trending/tables.sql
    python examples/trending/trending.py shop/ "$DATABASE_URL"

Late events correct both tables. For live events, read `streams.kafka(...)` in place of the two files.
"""

import sys
from datetime import timedelta
from pathlib import Path

from mobula import streams
from mobula.streams import count, count_distinct, list_of


def clicked_items(folder: Path) -> streams.Stream:
    """Pairs each click with the impression that has led to it, and adds the category of the item."""
    impressions = streams.json_lines(folder / "impressions.jsonl").time("time")
    clicks = streams.json_lines(folder / "clicks.jsonl").time("time")
    clicked = impressions.join(clicks, on="impression_id", within=timedelta(minutes=10))
    return clicked.lookup(streams.csv(folder / "items.csv"), on="item")


def top_items(clicked: streams.Stream) -> streams.Stream:
    """Every five minutes, ranks the items of each category by their clicks in the last hour."""
    # An item that the table lacks has no category, and the key of `top_items` needs one.
    known = clicked.filter(lambda click: click["category"] is not None)
    hours = known.group_by("category", "item").hopping(timedelta(hours=1), every=timedelta(minutes=5))
    popular = hours.aggregate(clicks=count(), users=count_distinct("user_id"))
    return popular.group_by("category").top(10, by="clicks")


def visits(clicked: streams.Stream) -> streams.Stream:
    """A visit ends after half an hour without a click."""
    return clicked.group_by("user_id").sessions(timedelta(minutes=30)).aggregate(items=list_of("item"))


if __name__ == "__main__":
    clicked, url = clicked_items(Path(sys.argv[1])), sys.argv[2]
    for table, results in ("top_items", top_items(clicked)), ("visits", visits(clicked)):
        status = results.write(streams.postgres(url, table, upsert=True)).run(table, journal=url)
        print(f"{table}: {status.records} events, {status.late} of them late, {status.left_out} left out")
