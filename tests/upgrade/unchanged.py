"""Finds the tests and pages of a release that a newer release has unchanged, so that they run only once.

A test is unchanged if its code is, and that of all that it names in its module and in the modules beside it.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path

#: Every test depends on these without naming them. The empty name stands for statements that define no name.
IMPLICIT = ("", "setUp", "setUpClass", "setUpModule", "tearDown", "tearDownClass", "tearDownModule")


def tests_of(file: Path) -> dict[str, frozenset[str]]:
    """Returns the code that decides each test of a module or page, by the name of the test."""
    if file.suffix == ".md":
        blocks = re.findall(r"(?ms)^ *```(?!rust).*?^ *```|<!-- test:.*?-->", file.read_text())
        return {"": frozenset([repr(blocks)])}
    known = definitions(file)
    return {
        f"{file.stem}.{group.name}.{test.name}": code_of(
            [test, *group.bases, *group.decorator_list], group, known
        )
        for group in parse(file).body
        if isinstance(group, ast.ClassDef)
        for test in methods(group, known)
        if test.name.startswith("test")
    }


def code_of(roots: list[ast.AST], group: ast.ClassDef, known: dict[str, list[ast.AST]]) -> frozenset[str]:
    own = {method.name: [method] for method in methods(group, known)}
    pending = [
        *roots,
        *(it for it in group.body if not isinstance(it, (ast.FunctionDef, ast.AsyncFunctionDef))),
    ]
    names, found = set(IMPLICIT), set()
    pending += [node for name in IMPLICIT for node in [*own.get(name, ()), *known.get(name, ())]]
    while pending:
        code, used = describe(pending.pop())
        found.add(code)
        pending += [node for name in used - names for node in [*own.get(name, ()), *known.get(name, ())]]
        names |= used
    return frozenset(found)


def methods(group: ast.ClassDef, known: dict[str, list[ast.AST]]) -> Iterator[ast.FunctionDef]:
    """Yields the inherited methods first."""
    for base in group.bases:
        for definition in known.get(ast.unparse(base).rpartition(".")[2], ()):
            if isinstance(definition, ast.ClassDef) and definition is not group:
                yield from methods(definition, known)
    yield from (it for it in group.body if isinstance(it, (ast.FunctionDef, ast.AsyncFunctionDef)))


def definitions(file: Path) -> dict[str, list[ast.AST]]:
    """Returns what each name may mean in a module, or in those beside it that it imports."""
    known, files = defaultdict(list), [file]
    for module in files:
        for statement in parse(module).body:
            for name, node in named(statement):
                known[name].append(node)
            imported = [getattr(statement, "module", None), *(it.name for it in aliases(statement))]
            files += [
                it for name in imported if (it := file.with_name(f"{name}.py")).exists() and it not in files
            ]
    # A test may run a file beside it as a program, or import it by its name.
    for other in file.parent.glob("*.py"):
        known[other.name].append(parse(other))
        known[f"module {other.stem}"].append(parse(other))
    return known


def named(statement: ast.stmt) -> list[tuple[str, ast.AST]]:
    if isinstance(statement, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
        return [(statement.name, statement)]
    if imports := aliases(statement):
        origin = getattr(statement, "module", None)
        return [((it.asname or it.name).partition(".")[0], ast.ImportFrom(origin, [it], 0)) for it in imports]
    if isinstance(statement, ast.Assign) and all(isinstance(it, ast.Name) for it in statement.targets):
        return [(it.id, statement) for it in statement.targets]
    is_docstring = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    return [] if is_docstring else [("", statement)]


def aliases(statement: ast.stmt) -> list[ast.alias]:
    return statement.names if isinstance(statement, (ast.Import, ast.ImportFrom)) else []


@cache
def describe(node: ast.AST) -> tuple[str, frozenset[str]]:
    """Returns a piece of code without its layout and comments, and the names and texts in it."""
    parts = list(ast.walk(node))
    names = {getattr(it, field, None) for it in parts for field in ("id", "attr", "name")} - {None}
    texts = {it.value for it in parts if isinstance(it, ast.Constant) and isinstance(it.value, str)}
    return ast.dump(node), frozenset([*names, *texts, *(f"module {it}" for it in texts)])


@cache
def parse(file: Path) -> ast.Module:
    return ast.parse(file.read_bytes())
