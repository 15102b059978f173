import unittest

from benches.report import page
from benches.report.catalog import BASELINES, RIVALS, ROOT, SECTIONS, Row, Section
from benches.report.figures import ReportError, figures_of


def row_of(*lines, sides=(), unfair_to=()):
    row = Row("A call", {"bench": "call"}, unfair_to=unfair_to)
    section = Section("actors", "actors", list(sides), [row], {})
    lines = [
        {"bench": "call", "who": who, "value": value, "unit": unit, "range": [value / 2, value * 2]}
        for who, value, unit in lines
    ]
    return page.table(figures_of(section, lines)).splitlines()[-1].replace("\N{MULTIPLICATION SIGN}", "x")


class Report(unittest.TestCase):
    def test_a_longer_time_is_a_loss_and_the_strongest_rival_comes_first(self):
        row = row_of(("mobula", 2000, "ns"), ("tokio", 500, "ns"), ("ray", 8000, "ns"), ("actix", 1000, "ns"))
        others = "**actix: 1 (0.50x)**<br>Ray: 8 (4x)<br>**plain tokio: 0.5 (0.25x)**"
        self.assertEqual(row, f"| A call<br>`call` | 2 µs<br>(1 to 4) | {others} |")

    def test_a_higher_rate_is_a_win(self):
        row = row_of(("mobula", 123_456, "call/s"), ("ray", 1_000, "call/s"))
        self.assertIn("| 123,000 calls/s<br>(61,700 to 247,000) | Ray: 1,000 (120x) |", row)

    def test_a_side_to_which_the_comparison_is_unfair_is_left_out(self):
        row = row_of(("mobula", 2, "ns"), ("ray", 200, "ns"), ("actix", 4, "ns"), unfair_to=["ray"])
        self.assertEqual(row, "| A call<br>`call` | 2 ns<br>(1 to 4) | actix: 4 (2x) |")

    def test_the_page_has_no_unfair_comparison(self):
        lines = (ROOT / "docs/benchmarks.md").read_text("utf-8").splitlines()
        for row in (row for section in SECTIONS.values() for row in section.rows):
            (line,) = (line for line in lines if line.startswith(f"| {row.text}<br>"))
            for side in row.unfair_to:
                self.assertNotIn(f"{RIVALS[side]}:", line)

    def test_an_absent_rival_is_refused(self):
        with self.assertRaisesRegex(ReportError, "erlang took no part"):
            row_of(("mobula", 1, "ns"), sides=["erlang"])

    def test_a_row_that_mixes_units_is_refused(self):
        with self.assertRaisesRegex(ReportError, "one line of each side"):
            row_of(("mobula", 1, "ns"), ("mobula", 1, "B"))

    def test_every_section_has_its_place_in_the_page_and_names_for_its_sides(self):
        before = after = (ROOT / "docs/benchmarks.md").read_text("utf-8")
        for name, section in SECTIONS.items():
            after = page.with_section(after, name, "(table)")
            self.assertLessEqual(set(section.sides), set(RIVALS | BASELINES))
        self.assertEqual(after.count("(table)"), len(SECTIONS))
        self.assertEqual(after.count("\n## "), before.count("\n## "))
