"""The rules by which `tests/upgrade/programs.py` excuses failures of the releases' tests."""

from __future__ import annotations

import tempfile
import unittest
from pathlib import Path

from upgrade.excuses import Excuse, Outcomes, objections, read_excuses

TEST = "test_shop.Orders.test_refunds"
EXCUSE = Excuse("0.3.0", "", TEST, "no attribute '_cents'")
FAILURE = "AttributeError: 'Order' object has no attribute '_cents'"


class Judging(unittest.TestCase):
    def test_an_excuse_covers_only_its_own_test_and_its_own_message(self) -> None:
        self.assertEqual(objections(Outcomes([], {TEST: [FAILURE]}, {}), [EXCUSE]), {})
        failed = {TEST: [FAILURE, "AssertionError: 1 != 2"], f"{TEST}_twice": [FAILURE]}
        found = objections(Outcomes([], failed, {}), [EXCUSE])
        self.assertEqual(found, {TEST: "AssertionError: 1 != 2", f"{TEST}_twice": FAILURE})

    def test_an_excuse_fails_if_its_test_passes_or_does_not_exist(self) -> None:
        self.assertIn("it passes", objections(Outcomes([TEST], {}, {}), [EXCUSE])[TEST])
        others = Outcomes(["test_shop.Orders.test_other"], {}, {"test_shop.Order": "needs pandas"})
        self.assertIn("it does not exist", objections(others, [EXCUSE])[TEST])

    def test_an_excuse_for_some_runs_lets_its_test_pass_but_needs_it_to_exist(self) -> None:
        excuses = [EXCUSE._replace(may_pass=True)]
        self.assertEqual(objections(Outcomes([TEST], {}, {}), excuses), {})
        self.assertIn("it does not exist", objections(Outcomes([], {}, {}), excuses)[TEST])

    def test_an_excuse_stays_if_its_test_is_skipped(self) -> None:
        for skipped in TEST, "test_shop.Orders", "test_shop":
            self.assertEqual(objections(Outcomes([], {}, {skipped: "needs pandas"}), [EXCUSE]), {})


class Reading(unittest.TestCase):
    def read(self, reason: str, failure: str) -> list[Excuse]:
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "excuses.ini")
            path.write_text(f"[Orders]\nreason = {reason}\nfailures =\n    {failure}\n")
            return read_excuses(path, {"0.3.0": ["test_shop"]})

    def test_an_excuse_needs_one_of_the_reasons_a_message_and_a_module_of_its_release(self) -> None:
        failure = f"0.3.0 {TEST}: {EXCUSE.message}"
        self.assertEqual(self.read("private name", failure), [EXCUSE])
        self.assertRaisesRegex(SystemExit, "a `reason` out of", self.read, "it is slow", failure)
        self.assertRaisesRegex(SystemExit, "must have the form", self.read, "private name", f"0.3.0 {TEST}")
        self.assertRaisesRegex(
            SystemExit, "has no test_bank", self.read, "private name", "0.3.0 test_bank: no"
        )
