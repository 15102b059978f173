"""Random chains of declared stages, the deploys that edit them, and their results in plain Python."""

from collections import defaultdict
from dataclasses import dataclass, field, replace
from itertools import groupby

from mobula import streams


@dataclass
class Parities:
    seen: set[int] = field(default_factory=set)

    def add(self, row):
        self.seen.add(row["value"] % 2)

    def merge(self, other):
        self.seen |= other.seen

    def result(self):
        return sorted(self.seen)


def values(rows):
    return [it["value"] for it in rows]


#: Each aggregate, and what it means for the rows of a window.
AGGREGATES = {
    "sum": (lambda: streams.sum_of("value"), lambda rows: sum(values(rows))),
    "count": (streams.count, len),
    "distinct": (lambda: streams.count_distinct("value"), lambda rows: len(set(values(rows)))),
    "lowest": (lambda: streams.min_of("value"), lambda rows: min(values(rows))),
    "highest": (lambda: streams.max_of("value"), lambda rows: max(values(rows))),
    "devices": (
        lambda: streams.count("device", optional=True),
        lambda rows: sum(it.get("device") is not None for it in rows),
    ),
    "parities": (lambda: Parities, lambda rows: sorted({it % 2 for it in values(rows)})),
}


def time_of(row):
    return row["time"] if "time" in row else row["window_end"] - 1


def is_event(row):
    return "value" in row


def weighed(event):
    """Takes an event with the columns of its shop. It fails for some, and the result shows both countries."""
    if event["value"] % 13 == 0:
        raise ValueError("it is unlucky")
    value = event["value"] * (event["shop_weight"] or 1) + len(event.get("country", ""))
    return {**event, "value": value + 10 * len(event["shop_country"] or "")}


def unchanged(row):
    return [row]


def sifted(row):
    return [row] if row["value"] % 3 else []


def rekeyed(row):
    return [{**row, "key": row["value"] % 3}]


def picky(row):
    if row["value"] % 7 == 0:
        raise ValueError("it is a multiple of seven")
    return [row]


def paired(pair):
    time = max(time_of(pair), pair["other_time"])
    return {"time": time, "key": pair["key"], "value": pair["value"] + 2 * pair["other_value"]}


def survivors(function, rows):
    """Returns the results for the rows for which a function does not fail."""
    results = []
    for row in rows:
        try:
            results.append(function(row))
        except ValueError:
            continue
    return results


@dataclass(frozen=True)
class Stage:
    """A stage with the function before it. Its results have a `key` and a `value`, as its input has."""

    name: str
    form: str
    before: object = field(repr=False)
    #: The length of the windows, the gap of the sessions or the span of the join, in milliseconds.
    length: int
    every: int
    #: The name and the aggregate of each column.
    columns: tuple = field(compare=False)

    @classmethod
    def random(cls, chance, others):
        """Returns a stage whose windows differ from those of all others, so that none can pass for it."""
        form = chance.choice(["hopping", "hopping", "hopping", "sessions", "top", "join"])
        before, every = (
            chance.choice([unchanged, unchanged, sifted, rekeyed, picky]),
            chance.choice([5, 8, 20]),
        )
        length = every + chance.choice([0, 0, 12]) if form in ("hopping", "top") else chance.randint(2, 9)
        while any(it.length == length for it in others):
            length += 1
        names = [] if form == "join" else chance.sample(list(AGGREGATES), chance.randrange(3))
        columns = (("value", "sum"), *zip(names, names))
        return cls(f"{form}-{chance.randrange(10**6)}", form, before, length, every, columns)

    def add_to(self, stream, other, is_named):
        kind = self.name if is_named else None
        stream = stream if self.before is unchanged else stream.flat_map(self.before)
        if self.form == "join":
            joined = stream.join(other, on="key", within=self.length / 1000, kind=kind, prefix="other_")
            return joined.map(paired)
        grouped = stream.group_by("key", kind=kind)
        if self.form == "sessions":
            windows = grouped.sessions(self.length / 1000)
        else:
            windows = grouped.hopping(self.length / 1000, every=self.every / 1000)
        results = windows.aggregate(**{name: AGGREGATES[it][0]() for name, it in self.columns})
        return (
            results.group_by(kind=kind and f"best-{kind}").top(2, by="value")
            if self.form == "top"
            else results
        )

    def compute(self, rows, others):
        """Returns each result with the time of the newest row in it."""
        rows = sorted((row for it in survivors(self.before, rows) for row in it), key=time_of)
        if self.form == "join":
            return [
                (paired({**row, "other_time": other["time"], "other_value": other["value"]}), None)
                for row in rows
                for other in others
                if row["key"] == other["key"] and abs(time_of(row) - other["time"]) <= self.length
            ]
        results = []
        for (key, start, end), window in self.windows(rows).items():
            columns = {name: AGGREGATES[it][1](window) for name, it in self.columns}
            results.append(
                ({"key": key, "window_start": start, "window_end": end, **columns}, time_of(window[-1]))
            )
        if self.form != "top":
            return results
        results.sort(key=lambda it: (time_of(it[0]), -it[0]["value"], it[0]["key"]))
        lists = (list(it)[:2] for _, it in groupby(results, lambda it: time_of(it[0])))
        return [({**row, "rank": n + 1}, newest) for it in lists for n, (row, newest) in enumerate(it)]

    def windows(self, rows):
        windows, sessions = defaultdict(list), defaultdict(list)
        for row in rows:
            time, own = time_of(row), sessions[row["key"]]
            if self.form != "sessions":
                for start in range(time // self.every * self.every, time - self.length, -self.every):
                    windows[row["key"], start, start + self.length].append(row)
            elif own and time < time_of(own[-1][-1]) + self.length:
                own[-1].append(row)
            else:
                own.append([row])
        for key, own in sessions.items():
            windows.update({(key, time_of(it[0]), time_of(it[-1]) + self.length): it for it in own})
        return windows

    def needs(self, row, time):
        """Whether a result may depend on input up to a time."""
        if self.form == "join":
            return row["time"] - self.length <= time
        return row["window_start"] - self.length * (self.form == "sessions") <= time


def edited(chance, history):
    """Returns the name of a random edit, and the chain after it."""
    stages = list(history[-1])
    at = chance.randrange(len(stages))
    columns = list(stages[at].columns)
    spare = [it for it in AGGREGATES if it not in dict(columns)]
    edits = ["restart", "replace stage", *["append stage", "insert stage"] * (len(stages) < 3)]
    edits += ["roll back"] * 2 * (len(history) > 1) + ["remove stage", "reorder stages"] * 2 * (
        len(stages) > 1
    )
    if stages[at].form != "join":
        edits += ["add column"] * 2 + ["remove column", "reorder columns", "swap column"] * (len(columns) > 1)
    edit = chance.choice(edits)
    extra = chance.choice([n for n, it in enumerate(columns) if it[0] != "value"] or [None])
    if edit == "add column":
        columns.insert(chance.randint(0, len(columns)), (chance.choice(spare),) * 2)
    elif edit == "remove column":
        del columns[extra]
    elif edit == "reorder columns":
        columns.reverse()
    elif edit == "swap column":
        columns[extra] = (columns[extra][0], chance.choice(spare))
    stages[at] = replace(stages[at], columns=tuple(columns))
    new = Stage.random(chance, [stage for chain in history for stage in chain])
    if edit in ("append stage", "insert stage"):
        stages.insert(at if edit == "insert stage" else len(stages), new)
    elif edit == "replace stage":
        stages[at] = new
    elif edit == "remove stage":
        del stages[at]
    elif edit == "reorder stages":
        stages[at - 1], stages[at] = stages[at], stages[at - 1]
    return edit, history[-2] if edit == "roll back" else stages
