"""How the marks beside the upgrade steps of the changelog change the pages of the previous release."""

import tempfile
import unittest
from pathlib import Path

from upgrade.steps import StepError, read_steps

PAGE = "mobula top 7000\nmobula top 7001\n"


class Steps(unittest.TestCase):
    def upgraded(self, *marks: str) -> str:
        with tempfile.TemporaryDirectory() as folder:
            page = Path(folder, "top.md")
            page.write_text(PAGE)
            for step in read_steps("\n".join(["- Name the address.", *marks])):
                step.apply(Path(folder))
            return page.read_text()

    def test_each_step_replaces_all_occurrences_in_its_turn(self) -> None:
        first = "<!-- step: in `top.md` replace `top 7` with `top --address 7` -->"
        second = "<!-- step: in `top.md`\n  replace ` --address 7001` with `` -->"
        self.assertEqual(self.upgraded(first, second), "mobula top --address 7000\nmobula top\n")

    def test_a_step_that_does_not_match_is_refused(self) -> None:
        with self.assertRaisesRegex(StepError, "line 2: top.md .* has no 'tree'"):
            self.upgraded("<!-- step: in `top.md` replace `tree` with `top` -->")
        with self.assertRaisesRegex(StepError, "line 2: gone.md"):
            self.upgraded("<!-- step: in `gone.md` replace `top` with `tree` -->")

    def test_a_malformed_mark_is_refused(self) -> None:
        with self.assertRaisesRegex(StepError, "line 2: write"):
            self.upgraded("<!-- step: replace `top` with `tree` -->")
