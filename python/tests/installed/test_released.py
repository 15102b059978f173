"""The import paths, arguments, subcommands and flags of all releases (up to commit d1ff177f) still work.

For a release, `python test_released.py` adds what is new to the two lists. That imports every module,
and therefore also needs PyTorch, Lightning and Transformers.
"""

import ast
import inspect
import pkgutil
import re
import subprocess
import sys
import unittest
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Union, get_origin

import mobula
from mobula._runtime.driver import find_binary

NAMES = Path(__file__).with_name("released_names.txt")
COMMANDS = Path(__file__).with_name("released_commands.txt")
#: These import PyTorch, which few environments have, so their names are looked up in their source.
WITH_TORCH = (
    *(f"mobula.ray.train.{it}" for it in ("huggingface.transformers", "lightning", "torch")),
    "mobula.ray.tune.integration.pytorch_lightning",
)


class Released(unittest.TestCase):
    def test_every_name_can_be_imported_and_takes_its_arguments(self):
        for line in NAMES.read_text().splitlines():
            with self.subTest(line):
                path, *released = line.split()
                module, _, name = path.partition(":")
                if module.startswith(("mobula.agents.", "mobula.mcp")) and sys.version_info < (3, 11):
                    self.skipTest("needs Python 3.11 or newer")
                if module in WITH_TORCH and not released:
                    self.assertIn(name, ["", *defined_in(module)])
                    continue
                value = import_module(module)
                for part in filter(None, name.split(".")):
                    value = getattr(value, part)
                # A union of types only seems to take arguments, and only before Python 3.14.
                if released and get_origin(value) is not Union:
                    self.assert_takes(arguments(value), released)

    def test_every_subcommand_takes_its_flags(self):
        for line in COMMANDS.read_text().splitlines():
            command = [word for word in line.split() if not word.startswith("-")]
            with self.subTest(line):
                self.assertEqual(run(*command, "--help").returncode, 0)
            # Old spellings may be missing from the help. With `--help` at the end, nothing is started.
            for flag in line.split()[len(command) :]:
                with self.subTest(command=command, flag=flag):
                    self.assertNotIn("unexpected argument", run(*command, flag, "--help").stderr)

    def test_a_flag_that_is_gone_would_be_noticed(self):
        self.assertIn("unexpected argument", run("run", "--gone", "--help").stderr)

    def assert_takes(self, present, released):
        """The old arguments keep their positions and defaults, and new ones are optional."""
        by_position = [name.rstrip("=") for name in released if not name.startswith(("*", ":"))]
        self.assertEqual([name.rstrip("=") for name in present[: len(by_position)]], by_position)
        accepted = {spelling for name in present for spelling in spellings(name)}
        self.assertEqual([name for name in released if name not in accepted], [])
        required = [name for name in present if not name.endswith("=") and not name.startswith("*")]
        self.assertEqual([name for name in required if not spellings(name) & set(released)], [])


def defined_in(module):
    tree = ast.parse(Path(find_spec(module).origin).read_text(encoding="utf-8"))
    return [it.name for it in tree.body if isinstance(it, (ast.ClassDef, ast.FunctionDef))]


def spellings(argument):
    """The released arguments that this one can stand for."""
    forms = {argument, argument.rstrip("=")}
    return forms | {f":{form}" for form in forms}


def arguments(function):
    """Keyword-only arguments start with `:`, and optional ones end with `=`."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return []
    variadic = {inspect.Parameter.VAR_POSITIONAL: "*", inspect.Parameter.VAR_KEYWORD: "**"}
    return [
        variadic.get(it.kind)
        or ":" * (it.kind == it.KEYWORD_ONLY) + it.name + "=" * (it.default is not it.empty)
        for it in parameters
    ]


def run(*words):
    return subprocess.run([find_binary(), *words], capture_output=True, text=True, timeout=60)


def names():
    """What a module exports is listed with its methods and arguments, what it only defines by name."""
    for module in ["mobula", *(it.name for it in pkgutil.walk_packages(mobula.__path__, "mobula."))]:
        if "._" in module:
            continue
        yield module
        loaded = import_module(module)
        exported = list(getattr(loaded, "__all__", []))
        for name in sorted({*exported, *dir(loaded)}):
            value = getattr(loaded, name)
            if name in exported:
                yield from described(f"{module}:{name}", value)
            elif not name.startswith("_") and getattr(value, "__module__", None) == module:
                yield f"{module}:{name}"


def described(path, value):
    is_class = inspect.isclass(value)
    yield " ".join([path, *arguments(value)])
    for name, member in sorted(vars(value).items()) if is_class else ():
        if not name.startswith("_") and (inspect.isfunction(member) or isinstance(member, property)):
            yield " ".join([f"{path}.{name}", *arguments(member)])


def commands(*command):
    text = run(*command, "--help").stdout
    flags = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+|-\w)", text, re.MULTILINE)
    yield " ".join([*command, *sorted({it for pair in flags for it in pair} - {"", "-h", "--help"})])
    listed = re.search(r"^Commands:\n(.*?)\n\n", text, re.MULTILINE | re.DOTALL)
    for name in re.findall(r"^  (\w[\w-]*)", listed[1] if listed else "", re.MULTILINE):
        if name != "help":
            yield from commands(*command, name)


def record(file, lines):
    """The lines of earlier releases stay, because their names may be hidden by now."""
    file.write_text("".join(f"{line}\n" for line in sorted({*file.read_text().splitlines(), *lines})))


if __name__ == "__main__":
    record(NAMES, names())
    record(COMMANDS, commands())
