"""Generates a chain of calls of `ray.data`, and the same for pandas.

`ray_data_chains.py SEED FOLDER` writes the result of one to `FOLDER/out`.
"""

import random
import sys
from pathlib import Path

import pyarrow as pa
from mobula.ray import data
from mobula.ray.data.aggregate import Count, Max, Sum
from mobula.ray.data.datasource import Partitioning

NAMES = ["ant", "bee", "Zoë", "it's", None]
BIG = 2**60 + 1
JOINS = {"inner": "inner", "left_outer": "left", "right_outer": "right", "full_outer": "outer"}


class Scale:
    def __init__(self, factor):
        self.factor = factor

    def __call__(self, batch):
        return {**batch, "v": batch["v"] * self.factor}


def centred(frame):
    return frame.assign(v=frame.v - frame.v.min())


def repeated(frame):
    """Yields the same frame twice, and changes it in between."""
    frame = frame.copy()
    for _ in range(2):
        yield frame
        frame.loc[:, "v"] += 1


def hidden(table):
    """Moves `v` into values that a conversion to pandas could change."""
    values = [None if it % 7 == 0 else BIG + it for it in table["v"].to_pylist()]
    times = pa.array([BIG + it for it in table["v"].to_pylist()], pa.timestamp("ns", "Asia/Tokyo"))
    return table.append_column("big", pa.array(values, pa.int64())).append_column("time", times)


def recovered(table):
    assert table["time"].type.tz == "Asia/Tokyo"
    times = table["time"].cast(pa.int64()).to_pylist()
    values = [2 * (big or time) - time - BIG for big, time in zip(table["big"].to_pylist(), times)]
    return table.select(["k", "s"]).append_column("v", pa.array(values))


def halved(row):
    return {**row, "half": None if row["v"] % 3 == 0 else row["v"] / 2}


def draw_rows(draw, count):
    return [{"k": draw.randrange(5), "s": draw.choice(NAMES), "v": draw.randrange(99)} for _ in range(count)]


def frame_of(rows):
    import pandas as pd

    return pd.DataFrame(rows, columns=["k", "s", "v"]).astype({"k": "int64", "s": object, "v": "int64"})


def records(frame):
    return frame.astype(object).where(frame.notna(), None).to_dict("records")


def appended(*frames):
    import pandas as pd

    return pd.concat(frames)


def source(draw, folder):
    """Files that exist already are kept, so that a second program has the same input."""
    rows, kind = (
        draw_rows(draw, draw.choice([0, 1, 40, 40, 40, 1500])),
        draw.choice(["items", "frames", "files", "partitions"]),
    )
    frames = [frame_of(rows[:15]), frame_of(rows[15:])]
    if kind == "files":
        paths = [folder / "b.parquet", folder / "a.parquet"]
        for path, frame in zip(paths, frames):
            if not path.exists():
                frame.to_parquet(path)
        dataset = data.read_parquet(paths)
    elif kind == "partitions":
        rows.sort(key=lambda row: row["k"])
        paths = [folder / "input" / f"k={k}" for k in sorted({row["k"] for row in rows} or [0])]
        for path in paths:
            if not path.exists():
                path.mkdir(parents=True)
                own = [row for row in rows if path.name == f"k={row['k']}"]
                frame_of(own).drop(columns="k").to_parquet(path / "a.parquet")
        partitioning = Partitioning("hive", field_types={"k": int})
        dataset = data.read_parquet(paths, columns=["k", "s", "v"], partitioning=partitioning)
    else:
        dataset = data.from_items(rows) if kind == "items" else data.from_pandas(frames)
        frames[0].loc[:, "v"] += 1
    return f"{len(rows)} rows of {kind}", dataset, frame_of(rows)


def joins(draw):
    rows = [{"key": draw.randrange(2, 7), "v": draw.randrange(9)} for _ in range(draw.choice([1, 4]))]
    right = frame_of([{"k": it["key"], "v": it["v"]} for it in rows]).drop(columns="s")
    if draw.random() < 0.5:
        # This column has the name of the left key.
        rows = [{**it, "k": -1} for it in rows]
    other = data.from_items(rows).map(lambda row: row) if draw.random() < 0.5 else data.from_items(rows)
    kind, is_semi = draw.choice(list(JOINS)), draw.random() < 0.5

    def added(row):
        key = row["key"] if kind == "right_outer" else row["k"]
        return {"k": key, "s": row.get("s"), "v": (row["v"] or 0) + (row.get("v_r") or 0)}

    def merged(frame):
        both = frame.reset_index().merge(right.reset_index(), JOINS[kind], "k", suffixes=("", "_r"))
        both = both.sort_values(["index_r", "index"] if kind == "right_outer" else ["index", "index_r"])
        return both.assign(v=(both.v.fillna(0) + both.v_r.fillna(0)).astype("int64"))[["k", "s", "v"]]

    keys = {"on": ("k",), "right_on": ("key",)}
    return {
        f"join {kind}": (lambda it: it.join(other, kind, right_suffix="_r", **keys).map(added), merged),
        f"semi {is_semi}": (
            lambda it: it.join(other, "left_semi" if is_semi else "left_anti", **keys),
            lambda it: it[it.k.isin(right.k) == is_semi],
        ),
    }


def steps(draw):
    """Each call on a dataset, and the same on a data frame. All keep the columns `k`, `s` and `v`."""
    count, bound, down = draw.choice([0, 3, 11, 30, 999]), draw.choice([0, 50, 90, 200]), draw.random() < 0.5
    key, extra = draw.choice("ksv"), draw_rows(draw, draw.choice([0, 5]))
    total = [Sum("v", alias_name="v"), Max("k", alias_name="k")]
    return {
        **joins(draw),
        "map": (lambda it: it.map(lambda row: {**row, "v": row["v"] + 1}), lambda it: it.assign(v=it.v + 1)),
        f"filter {bound}": (lambda it: it.filter(lambda row: row["v"] < bound), lambda it: it[it.v < bound]),
        "flat_map": (
            lambda it: it.flat_map(lambda row: [row] * (row["k"] % 3)),
            lambda it: it.loc[it.index.repeat(it.k % 3)],
        ),
        "class": (
            lambda it: it.map_batches(Scale, fn_constructor_args=[2], batch_size=70, concurrency=1),
            lambda it: it.assign(v=it.v * 2),
        ),
        "columns": (
            lambda it: (
                it.add_column("w", lambda it: it.v + it.k).drop_columns("v").rename_columns({"w": "v"})
            ),
            lambda it: it.assign(v=it.v + it.k),
        ),
        "through pandas": (
            lambda it: (
                it.map_batches(hidden, batch_format="pyarrow")
                .map_batches(lambda frame: frame, batch_format="pandas")
                .map_batches(recovered, batch_format="pyarrow")
            ),
            lambda it: it,
        ),
        f"sort NaN {down}": (
            lambda it: (
                it.map(halved)
                .map_batches(lambda batch: {**batch, "half": batch["half"].astype(float) + 1})
                .sort("half", descending=down)
                .drop_columns("half")
            ),
            lambda it: it.sort_values(
                "v", key=lambda v: v.where(v % 3 != 0), ascending=not down, kind="stable"
            ),
        ),
        "generator": (
            lambda it: it.repartition(1).map_batches(repeated, batch_format="pandas"),
            lambda it: appended(it, it.assign(v=it.v + 1)),
        ),
        "repartition": (lambda it: it.repartition(1).map_batches(centred, batch_format="pandas"), centred),
        "map_groups": (
            lambda it: it.groupby("s").map_groups(centred, batch_format="pandas"),
            lambda it: it.assign(v=it.v - it.groupby("s", dropna=False).v.transform("min")).sort_values(
                "s", kind="stable"
            ),
        ),
        "aggregate": (
            lambda it: it.groupby("s").aggregate(*total),
            lambda it: it.groupby("s", dropna=False, as_index=False).agg({"v": "sum", "k": "max"}),
        ),
        "count": (
            lambda it: it.groupby(["k", "s"]).aggregate(Count(alias_name="v")),
            lambda it: it.groupby(["k", "s"], dropna=False, as_index=False).v.count(),
        ),
        f"sort {key} {down}": (
            lambda it: it.sort(key, descending=down),
            lambda it: it.sort_values(key, ascending=not down, kind="stable"),
        ),
        "shuffle": (
            lambda it: it.random_shuffle(seed=count).sort(["v", "k", "s"], [True, False, down]),
            lambda it: it.sort_values(["v", "k", "s"], ascending=[False, True, not down]),
        ),
        f"limit {count}": (lambda it: it.limit(count), lambda it: it.head(count)),
        "twice": (lambda it: it.union(it), lambda it: appended(it, it)),
        f"union {len(extra)}": (
            lambda it: data.from_items(extra).union(it),
            lambda it: appended(frame_of(extra), it),
        ),
        "materialize": (lambda it: it.materialize(), lambda it: it),
        "split": (lambda it: it.split(2, equal=True)[0], lambda it: it.head(len(it) // 2)),
        "split_at": (lambda it: it.split_at_indices([2, 30])[1], lambda it: it.iloc[2:30]),
    }


def chain(seed, folder):
    """Returns the names of the calls, a function that makes the dataset, and the rows that it must have."""
    draw = random.Random(seed)
    name, dataset, frame = source(draw, folder)
    chosen = draw.sample(list(steps(draw).items()), draw.randint(2, 4))
    for _, (_, on_frame) in chosen:
        frame = on_frame(frame).reset_index(drop=True)

    def make():
        result = dataset
        for _, (on_dataset, _) in chosen:
            result = on_dataset(result)
        return result

    return [name, *(name for name, _ in chosen)], make, records(frame)


if __name__ == "__main__":
    place = Path(sys.argv[2])
    chain(int(sys.argv[1]), place)[1]().write_parquet(place / "out")
