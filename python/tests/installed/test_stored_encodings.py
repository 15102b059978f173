"""Work that was begun with the guess of encodings continues with it, and new work does not guess."""

import csv
import os
import shutil
from pathlib import Path

import mobula
from stored_encodings_app import FILES, copy_orders, fix_times, meals, tick
from streams_app import written

from support import TestCase, eventually

FIXTURE = Path(__file__).parents[1] / "fixtures" / "guessed-encodings"
REFUSAL = "2.csv: line 2: expected UTF-8; save the file as that, or set `encoding`"


def rows_of(*names: str) -> list[dict[str, str]]:
    texts = [Path(name).read_bytes().decode(FILES[name][0]) for name in names]
    return [row for text in texts for row in csv.DictReader(text.splitlines())]


def copied_guests() -> list[str]:
    return mobula.read_parquet("copy").to_arrow()["guest"].to_pylist()


class BegunWithTheGuess(TestCase):
    def setUp(self) -> None:
        super().setUp()
        shutil.copytree(FIXTURE, self.folder, dirs_exist_ok=True)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)
        self.addCleanup(mobula.shutdown)
        fix_times()
        self.guests = [row["guest"] for row in rows_of("orders/1.csv", "orders/2.csv")]

    def test_a_folder_continues_and_grows_but_takes_no_other_encoding_for_windows_1252(self) -> None:
        copy_orders()
        self.assertEqual(copied_guests(), self.guests)
        added = Path("orders/3.csv")
        added.write_text("time,guest\n5000,Людмила\n", encoding="cp1251")
        with self.assertRaisesRegex(mobula.PipelineError, "3.csv: line 2: expected UTF-8"):
            copy_orders(append=True)
        added.write_text("time,guest\n5000,Inés\n", encoding="cp1252")
        copy_orders(append=True)
        self.assertEqual(copied_guests(), [*self.guests, "Inés"])

    def test_a_new_folder_is_refused_and_so_is_one_that_would_replace_it(self) -> None:
        for folder, overwrite in ("new", False), ("copy", True):
            with self.assertRaisesRegex(mobula.PipelineError, REFUSAL):
                copy_orders(folder, overwrite=overwrite)
        self.assertTrue(Path("copy/part-000000.parquet").exists())

    def test_a_stream_continues_with_its_source_and_its_table_over_several_starts(self) -> None:
        mobula.init(cpus=1)
        for time, records in (3_500, 6), (4_500, 7):
            tick(time)
            with meals().start("meals", journal="stream.sqlite") as stream:
                eventually(lambda records=records: stream.status().records == records)
        dishes = {row["guest"]: row["dish"] for row in rows_of("dishes.csv")}
        orders = sorted(rows_of("orders/1.csv", "orders/2.csv"), key=lambda row: row["time"])
        self.assertEqual(
            [(meal["guest"], meal["dish"]) for meal in written(Path("meals")) if meal["guest"]],
            [(row["guest"], dishes[row["guest"]]) for row in orders],
        )

    def test_a_new_stream_in_the_same_journal_is_stuck_at_each_start(self) -> None:
        mobula.init(cpus=1)
        shutil.rmtree("meals")
        for _ in range(2):
            with meals().start("new", journal="stream.sqlite") as stream:
                eventually(lambda: stream.status().state == "stuck")
                self.assertIn(REFUSAL, stream.status().reason)
        self.assertEqual(written(Path("meals")), [])
