import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

from benches.report import page, versions
from benches.report.catalog import BASELINES, RIVALS, ROOT, SECTIONS, Row, Section
from benches.report.figures import ReportError, figures_of


def line(who, value, unit="ns", spread=0.1, **more):
    ends = [value * (1 - spread), value * (1 + spread)]
    return {"bench": "call", "who": who, "value": value, "unit": unit, "range": ends, **more}


def row_of(*lines, sides=(), **options):
    section = Section("actors", "actors", list(sides), [Row("A call", {"bench": "call"}, **options)], {})
    return page.table(figures_of(section, lines)).splitlines()[-1].replace("\N{MULTIPLICATION SIGN}", "x")


def versions_of(*sides, packages=None, folder=ROOT):
    return versions.sentence(Section("actors", "actors", list(sides), [], packages or {}), folder)


class Report(unittest.TestCase):
    def test_a_longer_time_is_a_loss_and_the_strongest_rival_comes_first(self):
        row = row_of(line("mobula", 2000), line("tokio", 500), line("ray", 8000), line("actix", 1000))
        others = [
            "**actix: 1 (0.9 to 1.1), 0.50x**",
            "Ray: 8 (7.2 to 8.8), 4x",
            "**plain tokio: 0.5 (0.45 to 0.55), 0.25x**",
        ]
        self.assertEqual(row, f"| A call<br>`call` | 2 µs<br>(1.8 to 2.2) | {'<br>'.join(others)} |")

    def test_a_higher_rate_is_a_win(self):
        row = row_of(line("mobula", 123_456, "call/s"), line("ray", 1_000, "call/s"))
        self.assertIn("| 123,000 calls/s<br>(111,000 to 136,000) | Ray: 1,000 (900 to 1,100), 120x |", row)

    def test_ranges_that_overlap_are_neither_a_win_nor_a_loss(self):
        row = row_of(line("mobula", 100), line("actix", 85), line("ray", 200, spread=0.5))
        self.assertIn("| actix: 85 (76.5 to 93.5), tie<br>Ray: 200 (100 to 300), tie |", row)

    def test_the_side_alone_can_tie_too(self):
        row = row_of(line("mobula", 100, alone={"value": 105, "range": [99, 120]}), alone="a plain loop")
        self.assertIn("| a plain loop: 105 (99 to 120), tie |", row)

    def test_the_ratio_to_a_smaller_load_hides_no_rival(self):
        row = row_of(line("mobula", 100, ratio_to={"alone": 4}), line("ray", 200), smaller="an idle link")
        self.assertIn("| It is 4 times that for an idle link.<br>Ray: 200 (180 to 220), 2x |", row)

    def test_a_side_that_stalls_has_its_time_but_no_ratio(self):
        row = row_of(line("mobula", 100), line("erlang", 200), line("ray", 500_000), stalled=["ray"])
        self.assertIn("| Erlang: 200 (180 to 220), 2x<br>Ray: 500,000 (450,000 to 550,000), stalled |", row)

    def test_an_absent_rival_is_refused(self):
        with self.assertRaisesRegex(ReportError, "erlang took no part"):
            row_of(line("mobula", 1), sides=["erlang"])

    def test_a_row_that_mixes_units_is_refused(self):
        with self.assertRaisesRegex(ReportError, "one line of each side"):
            row_of(line("mobula", 1, "ns"), line("mobula", 1, "B"))

    def test_every_section_has_its_place_in_the_page_and_names_for_its_sides(self):
        before = after = (ROOT / "docs/benchmarks.md").read_text("utf-8")
        for name, section in SECTIONS.items():
            after = page.with_section(after, name, "(table)")
            self.assertLessEqual(set(section.sides), set(RIVALS | BASELINES))
        self.assertEqual(after.count("(table)"), len(SECTIONS))
        self.assertEqual(after.count("\n## "), before.count("\n## "))


class Versions(unittest.TestCase):
    def test_crates_have_the_versions_of_the_lock_file(self):
        self.assertRegex(versions_of("actix", "tcp"), r"^Versions: actix \d+\.\d+\.\d+\.$")

    def test_packages_have_the_versions_that_the_suite_has_installed(self):
        with tempfile.TemporaryDirectory() as folder:
            package = Path(folder, "venv-tasks/lib/python3.11/site-packages/ray-2.7.1.dist-info")
            package.mkdir(parents=True)
            (package / "METADATA").write_text("Name: ray\nVersion: 2.7.1\n")
            text = versions_of("ray", packages={"ray": "tasks"}, folder=Path(folder))
        self.assertRegex(text, r"^Versions: Python [\d.]+, ray 2\.7\.1\.$")

    def test_erlang_and_the_jdk_are_asked_for_their_versions(self):
        answers = {"erl": "25.2.3", "java": "openjdk 17.0.9 2023-10-17\nOpenJDK Runtime Environment\n"}
        with patch("subprocess.check_output", lambda command, text: answers[command[0]]):
            text = versions_of("erlang", "erlang_tls", "flink")
        self.assertEqual(text, "Versions: Erlang/OTP 25.2.3, JDK 17.0.9.")
