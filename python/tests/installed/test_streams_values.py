"""Values stay what they are between the sources and the sinks of a stream."""

from __future__ import annotations

import csv
import enum
import io
import json
from contextlib import redirect_stderr
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from subprocess import check_output
from typing import Annotated, Optional, TypedDict, Union
from uuid import UUID

import msgspec
import postgres
import pyarrow as pa
import pyarrow.parquet as pq
import pydantic
from mobula import streams
from streams_app import append, written

from support import WithNode


class Kind(enum.Enum):
    DEBIT = "debit"


@dataclass
class Shop:
    zip: str
    opened: Optional[date]


@dataclass
class Payment:
    card: str
    at: datetime
    amount: Decimal
    receipt: bytes
    id: UUID
    took: timedelta
    kind: Kind
    country: Optional[str]
    note: Optional[str]
    tries: Optional[Annotated[int, msgspec.Meta(ge=0)]]
    shops: list[Shop] = field(default_factory=list)
    is_new: bool = True


@dataclass
class Show:
    def handle(self, event, ctx):
        ctx.emit([ctx.key, ctx.time, repr(event)])


class Tier(TypedDict):
    card: str
    since: datetime


AT = datetime(2025, 3, 1, 12, 0, 0, 250, timezone.utc)
ID = UUID(int=7)
NATIVE = {
    "card": "1.10",
    "at": AT.astimezone(timezone(timedelta(hours=5))),
    "amount": Decimal("12345678901234567.8900"),
    "receipt": b"\x01\x02\xff",
    "id": ID.bytes,
    "took": timedelta(microseconds=-1_500_001),
    "kind": "debit",
    "country": "NA",
    "note": None,
    "tries": None,
    "shops": [{"zip": "01067", "opened": date(2020, 1, 2)}],
    "is_new": None,
}
LINE = (
    f'{{"card": 1.10, "at": 1740830400000.25, "amount": 12345678901234567.89, "id": "{ID}",'
    ' "receipt": "AQL/", "took": -1500.001, "kind": "debit", "country": "NA", "tries": NaN, "other": 1,'
    ' "shops": [{"zip": "01067", "opened": "2020-01-02"}]}'
)
CELLS = ["1.10", "2025-03-01 12:00:00.00025", "12345678901234567,89", "AQL/", ID, "-PT1.500001S", "debit"]
CELLS += ["NA", "", "NA", json.dumps(json.loads(LINE)["shops"]), ""]
VALUES = "1.10", AT, Decimal("12345678901234567.89"), b"\x01\x02\xff", ID, NATIVE["took"], Kind.DEBIT
EXPECTED = Payment(*VALUES, "NA", None, None, [Shop("01067", date(2020, 1, 2))])


class Declared(WithNode):
    def results(self, stream):
        self.status = stream.workers(1).bad_rows_max(1).write(streams.json_lines(self.folder / "out")).run()
        return written(self.folder / "out")

    def lines(self, *lines):
        (self.folder / "a.jsonl").write_text("\n".join(lines))
        return streams.json_lines(self.folder / "a.jsonl")

    def test_each_kind_of_source_gives_the_same_instance(self):
        pq.write_table(pa.Table.from_pylist([NATIVE]), self.folder / "a.parquet")
        with open(self.folder / "a.csv", "w", newline="") as file:
            csv.writer(file, delimiter=";").writerows([NATIVE, CELLS])
        source = self.lines(LINE).merge(streams.csv(self.folder / "a.csv"))
        source = source.merge(streams.parquet(self.folder / "a.parquet").time(lambda it: it.at))
        source = source.merge(streams.json_lines(append(self.folder / "b", [0])).decode(lambda _: NATIVE))
        found = self.results(source.typed(Payment).time("at").filter(lambda it: it.is_new).by("card", Show))
        self.assertEqual(self.status.latest_bad, [])
        self.assertEqual(found, [["1.10", 1_740_830_400_000, repr(EXPECTED)]] * 4)

    def test_a_record_that_does_not_fit_is_set_aside_with_its_field(self):
        changes = {
            "in `card`, there is no value": ("1.10", "null"),
            'in `shops.0.opened`, "soon" is no date': ("2020-01-02", "soon"),
            "`$.kind`": ("debit", "gift"),
            "`$.tries`": ("NaN", "-1"),
        }
        source = self.lines(LINE, *(LINE.replace(*it) for it in changes.values())).typed(Payment)
        self.assertEqual(self.results(source.map(lambda it: it.amount * 2)), ["24691357802469135.78"])
        self.assertEqual(len(self.status.latest_bad), len(changes))
        for reason in changes:
            self.assertIn(reason, str(self.status.latest_bad))

    def test_a_join_gets_the_class_of_each_source(self):
        tiers = streams.json_lines(append(self.folder / "tiers", [{"card": 1, "since": 0}])).typed(Tier)
        source = self.lines(LINE).typed(Payment).time("at").merge(tiers.time(lambda it: it["since"]))
        tier = {"card": "1", "since": datetime(1970, 1, 1, tzinfo=timezone.utc)}
        source = source.branch(lambda it: it.map(repr).filter(str.strip))
        self.assertEqual(self.results(source.map(repr).map(str.strip)), [repr(tier), repr(EXPECTED)])

    def test_classes_of_a_script_reach_the_workers(self):
        @dataclass
        class Local:
            tier: Tier
            n: Annotated[int, msgspec.Meta(ge=0)] = 1

        source = self.lines(*(f'{{"tier": {{"card": 1, "since": 0}}, "n": {it}}}' for it in ("null", -1)))
        self.assertEqual(
            self.results(source.typed(Local).map(lambda it: it.tier["since"].year + it.n)), [1971]
        )

    def test_a_model_of_pydantic_validates_once_and_reaches_each_step(self):
        class Item(pydantic.BaseModel):
            zip: str
            opened: Optional[date] = None

        class Order(pydantic.BaseModel):
            number: str = pydantic.Field(alias="card")
            at: datetime
            receipt: bytes = pydantic.Field(exclude=True)
            amount: Decimal = pydantic.Field(gt=0)
            shops: list[Item]
            tries: int = 5

            @pydantic.field_validator("amount", "tries")
            @classmethod
            def doubled(cls, value):
                return "many" if value == 9 else 2 * value

        lines = LINE, LINE.replace("NaN", "1"), LINE.replace("NaN", "9"), LINE.replace('nt": 1', 'nt": -1')
        orders = self.lines(*lines).typed(Order).time("at").filter(lambda it: it.shops[0].opened.day == 2)
        values = {"card": "1.10", "at": AT, "receipt": NATIVE["receipt"], "amount": EXPECTED.amount}
        values["shops"] = NATIVE["shops"]
        expected = [["1.10", 1_740_830_400_000, repr(Order(**values, **it))] for it in ({}, {"tries": 1})]
        self.assertEqual(self.results(orders.by("number", Show)), expected)
        self.assertRegex(str(self.status.latest_bad), "Expected `int`.*tries.*greater than 0")

    def test_a_default_that_hides_the_nulls_of_an_optional_field_has_a_warning(self):
        class Limits(pydantic.BaseModel):
            daily: Optional[int] = 100
            weekly: Optional[int] = None

        @dataclass
        class Account:
            tries: Optional[int] = 3
            fee: int = 1
            note: Optional[str] = None

        with redirect_stderr(io.StringIO()) as printed:
            self.lines(LINE).typed(Limits)
            self.lines(LINE).typed(Account)
        names = [line.split("`")[1] for line in printed.getvalue().splitlines()]
        self.assertEqual(names, ["Limits.daily", "Account.tries"])

    def test_mistakes_are_named(self):
        source = self.lines(LINE)
        for kind, remedy in (Union[int, str], "declare one"), (complex, "`Event.x`"):
            with self.assertRaisesRegex(TypeError, remedy):
                source.typed(TypedDict("Event", {"x": kind}))
        with self.assertRaisesRegex(TypeError, "takes a dataclass"):
            source.typed(dict)
        with self.assertRaisesRegex(streams.StreamError, "only some of the merged sources"):
            self.results(source.typed(Payment).merge(source))

    def test_bytes_and_times_reach_postgres_as_such(self):
        url = postgres.start(self.addCleanup)
        query = ["psql", "--no-psqlrc", "--no-align", "--tuples-only", url, "--command"]
        check_output([*query, "create table t (receipt bytea, at timestamp, took interval, amount numeric)"])
        row = {name: NATIVE[name] for name in ("receipt", "at", "took", "amount")}
        self.lines("0").map(lambda _: row).workers(1).write(streams.postgres(url, "t")).run()
        expected = "\\x0102ff|2025-03-01 12:00:00.00025|-00:00:01.500001|12345678901234567.8900\n"
        self.assertEqual(check_output([*query, "table t"], text=True), expected)

    def test_text_and_bytes_are_told_apart_through_all_steps_and_no_other_sink_sees_how(self):
        @dataclass
        class Raw:
            raw: bytes

        @dataclass
        class Relay:
            def handle(self, event, ctx):
                ctx.emit({**event, "many": [event["raw"], event["token"], b""], "note": event["raw"]})

        url = postgres.start(self.addCleanup)
        query = ["psql", "--no-psqlrc", "--no-align", "--tuples-only", url, "--command"]
        # The text equals the Base64 of the bytes.
        source = self.lines('{"raw": "AQL/"}')
        made = source.map(lambda _: {"raw": b"\x01\x02\xff", "token": "AQL/"})
        typed = source.typed(Raw).flat_map(lambda it: [it]).map(lambda it: {**it, "token": "AQL/"})
        for name, events, option, token in [
            ("plain", made, None, "41514c2f"),
            ("typed", typed, "text", "41514c2f"),
            ("coded", made, "base64", "0102ff"),
        ]:
            check_output([*query, f"create table {name} (raw bytea, token bytea, many bytea[], note text)"])
            table = streams.postgres(url, name)
            relayed = events.filter(bool).by("raw", Relay).map(dict)
            relayed = relayed.write(table.option("bytea", option) if option else table)
            relayed.write(streams.json_lines(self.folder / f"{name}.out")).workers(1).run()
            expected = rf'\x0102ff|\x{token}|{{"\\x0102ff","\\x{token}","\\x"}}|AQL/'
            self.assertEqual(check_output([*query, f"table {name}"], text=True).strip(), expected)
            (file,) = (self.folder / f"{name}.out").glob("*.jsonl")
            line = b'{"raw":"AQL/","token":"AQL/","many":["AQL/","AQL/",""],"note":"AQL/"}\n'
            self.assertEqual(file.read_bytes(), line)
