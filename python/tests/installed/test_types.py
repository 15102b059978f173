"""Type checkers know the results of tasks and entities, and reject wrong arguments."""

import os
import re
import subprocess
import sys
from importlib import metadata

import mobula

from support import REPOSITORY, TestCase

PROGRAM = """
from collections.abc import Iterator
from typing_extensions import assert_type
import mobula

@mobula.task
def double(n: int) -> int: return 2 * n

@mobula.task(cpus=2)
async def name(n: int) -> str: return str(n)

@mobula.task
def count(n: int) -> Iterator[int]: yield n

@mobula.actor(restarts=5)
class Counter:
    def __init__(self, n: int) -> None: ...
    def read(self) -> int: return 0

assert_type(mobula.get(double.remote(1)), int)
assert_type(mobula.get([name.options(retries=0).remote(double.remote(n=1))]), list[str])
assert_type(next(count.remote(1)), int)
assert_type(Counter.options(name="a").remote(1), mobula.ActorHandle)
mobula.get(Counter.remote(1).read.remote())
assert_type(mobula.serving.start(list).url, str)
double.remote("one")  # wrong
double.remote()  # wrong
double.options(cpu=1)  # wrong
Counter.remote("one")  # wrong
mobula.nosuch()  # wrong

@mobula.entity("account")
class Account:
    cents: int = 0
    async def owner(self) -> str: return ""
    def deposit(self, cents: int) -> int:
        mobula.tx().send(Account.at("ben").deposit, cents)
        mobula.tx().send(Account.at("ben").deposit, "five")  # wrong
        mobula.tx().remind("later", 1, self.deposit, "five")  # wrong
        return cents

anna = Account.at("anna")
assert_type(anna.deposit(cents=5), int)
assert_type(mobula.EntityMethod.of(anna.deposit).call_once("order", 5), int)
assert_type(mobula.EntityMethod.of(anna.owner)(), str)
anna.deposit("five")  # wrong
anna.deposti(5)  # wrong
anna.cents()  # wrong
mobula.EntityMethod.of(anna.deposit).call_once("order", "five")  # wrong

async def pay(flow: mobula.Flow) -> None:
    assert_type(await flow.step(anna.deposit, 5), int)
    assert_type(await flow.step(anna.owner), str)
    await flow.step(anna.deposit, "five")  # wrong
"""

# Only the plugin can tell that the methods of a handle are no ordinary ones.
ONLY_MYPY = """
handle: mobula.EntityHandle = anna
method: mobula.EntityMethod = anna.deposit
assert_type(anna.owner(), str)
assert_type(anna.deposit.call_once("order", 5), int)
anna.deposit.call_once("order", "five")  # wrong

async def ask() -> None:
    assert_type(await anna.deposit.call_async(5), int)
    await anna.deposit.call_once_async("order")  # wrong
"""


class Types(TestCase):
    def check(self, program, *command):
        page = (REPOSITORY / "docs/guides/python/tasks.md").read_text()
        manual = re.search(r"```python\n(.*?)```", page, re.DOTALL)
        (self.folder / "manual.py").write_text(manual[1])
        (self.folder / "tour.py").write_text((REPOSITORY / "examples/tour/app.py").read_text())
        (self.folder / "user.py").write_text(program)
        # Otherwise pyright asks the package index for newer versions.
        variables = {**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
        command = [sys.executable, "-m", *command, "."]
        output = subprocess.run(
            command, cwd=self.folder, env=variables, capture_output=True, text=True
        ).stdout
        errors = {(name, int(line)) for name, line in re.findall(r"(\w+)\.py:(\d+):\S* (?:- )?error", output)}
        wrong = {("user", at) for at, line in enumerate(program.splitlines(), 1) if line.endswith("# wrong")}
        self.assertEqual(errors, wrong, output)

    def test_mypy(self):
        settings = "[mypy]\nplugins = mobula.mypy_plugin\nignore_missing_imports = true"
        (self.folder / "mypy.ini").write_text(settings)
        self.check(PROGRAM + ONLY_MYPY, "mypy")

    def test_pyright(self):
        self.check(PROGRAM, "pyright", "--pythonpath", sys.executable)

    def test_the_package_knows_its_version_and_has_one_base_exception(self):
        self.assertEqual(mobula.__version__, metadata.version("mobula"))
        errors = [
            name for name in mobula.__all__ if name.endswith("Error") or name in ("Rejected", "Unknown")
        ]
        self.assertEqual(
            [name for name in errors if not issubclass(getattr(mobula, name), mobula.MobulaError)], []
        )
