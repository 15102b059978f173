"""Tables for lookups, with each type of key and in each format."""

import json
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

import pyarrow
import pyarrow.parquet
from mobula import streams

#: For each type of key, two that a table has, one that it lacks, and their values in Parquet.
KEYS = {
    "integer": ([1, -20, 3], int),
    "long": ([2**60, 2**60 + 1, 2**60 + 2], int),
    "float": ([0.1, 2.5, 1.75], float),
    "boolean": ([True, False, "perhaps"], bool),
    "text": (["mill", "a/b", "Mill"], str),
    "digits": (["007", "7", "8"], str),
    "code": (["1.10", "1.1", "1.2"], str),
    "decimal": (["1.10", "20.00", "3.50"], Decimal),
    "date": (["2026-01-01", "1969-12-31", "2026-01-02"], date.fromisoformat),
    "time": (["2026-01-01T12:00:00", "2026-01-01T12:00:01", "2026-01-01T00:00:00"], datetime.fromisoformat),
    "uuid": ([str(UUID(int=it * 7**44)) for it in (1, 2, 3)], UUID),
}


@dataclass(frozen=True)
class Shops:
    """The table of a lookup."""

    key_type: str
    form: str

    @property
    def keys(self):
        return KEYS[self.key_type][0]

    @property
    def rows(self):
        return [
            {"shop": key, "weight": weight, "country": country}
            for key, weight, country in zip(self.keys, [2, 3], ["IT", "Peru"])
        ]

    def write(self, folder):
        """Returns the source that reads the table."""
        path = folder / "shops"
        if self.form == "parquet":
            rows = [{**it, "shop": KEYS[self.key_type][1](it["shop"])} for it in self.rows]
            pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), path)
            return streams.parquet(path)
        if self.form == "json":
            path.write_text("".join(f"{json.dumps(it)}\n" for it in self.rows))
            return streams.json_lines(path)
        separator = ", " if self.form == "spaced csv" else ","
        lines = [["shop", "weight", "country"], *(it.values() for it in self.rows)]
        path.write_text(
            "".join(separator.join(json.dumps(it).strip('"') for it in row) + "\n" for row in lines)
        )
        return streams.csv(path).option("trim", self.form == "spaced csv")

    def look_up(self, event):
        row = next((it for it in self.rows if it["shop"] == event["shop"]), {})
        return {**event, "shop_weight": row.get("weight"), "shop_country": row.get("country")}
