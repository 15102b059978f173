"""`mobula check` says about stored values what their next reader would."""

import subprocess
import sys

from mobula._runtime.driver import find_binary

from support import PATIENCE_S, TestCase

APP = """
from dataclasses import dataclass
from decimal import Decimal
import mobula

@dataclass
class Bill:
    balance: Decimal = Decimal(250)

@mobula.entity("wallet")
class Wallet:
    bills: list[Bill] = []

    def add(self) -> None:
        self.bills.append(Bill())

@mobula.workflow("billing/1")
async def billing(flow: mobula.Flow, bill: Bill) -> None:
    await flow.signal("paid")

if __name__ == "__main__":
    mobula.init(journal="shop.db", cpus=1)
    billing.schedule("yearly", "0 3 1 7 *", Bill())
    Wallet.at("anna").add()
    run = billing.start("first", Bill())
    while run.info().status != "waiting":
        pass
    mobula.shutdown()
"""
FIELD = "balance: Decimal = Decimal(250)"


class Check(TestCase):
    def run_with(self, field, *command):
        (self.folder / "shop.py").write_text(APP.replace(FIELD, field))
        return subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE_S)

    def check(self, field, status):
        flags = "--app=shop.py", f"--python={sys.executable}", "--journal=shop.db"
        ended = self.run_with(field, find_binary(), "check", *flags)
        self.assertEqual(ended.returncode, status, ended.stdout + ended.stderr)
        return sorted(ended.stdout.splitlines())

    def test_it_reports_the_warnings_and_refusals_of_runs_entities_and_schedules(self):
        self.run_with(FIELD, sys.executable, "shop.py").check_returncode()

        entity, schedule, run = self.check("cents: int = 0", status=0)
        self.assertRegex(
            entity, '^changed: entities of wallet: 1 of 1 .* warned, such as "anna": .*`balance`'
        )
        self.assertRegex(
            schedule, '^changed: .* schedule "yearly": it would be warned: its input has `balance`'
        )
        self.assertRegex(run, '^changed: workflow "first" .* it would be warned: its input has `balance`')
        self.assertEqual(self.check('cents: int = 0; __retired_fields__ = ("balance",)', status=0), [])

        _, schedule, _ = self.check(f"currency: str; {FIELD}", status=1)
        self.assertRegex(schedule, '^refused: .* schedule "yearly": it would be stuck: its input .*currency')
