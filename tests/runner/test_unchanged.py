"""Which tests of an older release `tests/upgrade/programs.py` may leave out."""

import tempfile
import unittest
from pathlib import Path

from upgrade.unchanged import tests_of

FILES = {
    "test_shop.py": """
from support import Base, pay
LIMIT = 5

class Shop(Base):
    def test_pays(self):
        self.assertEqual(pay(), LIMIT)  # in cents

    def test_runs(self):
        self.start("app.py")

    def test_loads(self):
        self.load("app")
""",
    "support.py": """
from mobula import fee
def pay(): return fee(2)
class Base:
    def setUp(self): self.cpus = 1
""",
    "app.py": "print('open')",
    "page.md": "Buy it.\n\n```python\nbuy(1)\n```\n",
}


class Unchanged(unittest.TestCase):
    def changed_by(self, old, new, file="test_shop.py"):
        versions = []
        for replacement in old, new:
            folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
            for name, text in FILES.items():
                (folder / name).write_text(text.replace(old, replacement))
            versions.append(tests_of(folder / file).items())
        return sorted(name.rpartition(".")[2] for name, _ in versions[0] - versions[1])

    def test_a_test_changes_with_all_that_it_uses(self):
        self.assertEqual(self.changed_by("LIMIT = 5", "LIMIT = 6"), ["test_pays"])
        self.assertEqual(self.changed_by("fee(2)", "fee(3)"), ["test_pays"])
        self.assertEqual(self.changed_by("from mobula", "from mobula.fees"), ["test_pays"])
        self.assertEqual(self.changed_by("'open'", "'closed'"), ["test_loads", "test_runs"])
        self.assertEqual(self.changed_by("cpus = 1", "cpus = 2"), ["test_loads", "test_pays", "test_runs"])

    def test_comments_and_prose_do_not_count(self):
        self.assertEqual(self.changed_by("in cents", "in euros"), [])
        self.assertEqual(self.changed_by("Buy it", "Order it", "page.md"), [])
        self.assertEqual(self.changed_by("buy(1)", "buy(2)", "page.md"), [""])
