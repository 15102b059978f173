"""Tells whether a deploy has changed the functions that the results of a declared stage pass.

A retraction finds its result only if it passes the same functions.
`features/streams/src/declared/retractions.rs` compares the digests.
"""

from __future__ import annotations

import ast
import builtins
import dis
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import takewhile
from pathlib import Path
from symtable import symtable
from types import CodeType, FunctionType
from typing import Any

from .._imported import own_specs
from .._runtime.sources import Source, imports_in
from .._runtime.version import WithoutAnnotations, is_imported, version_of
from .aggregates import OwnAggregates
from .parts import Part

FUNCTION_STEPS = ("map", "filter", "flat_map")
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
IMPORTS = (ast.Import, ast.ImportFrom)
SCRIPT_ONLY = "__name__ == '__main__'"
#: A statement that calls one of these methods builds or starts a stream.
STREAM_METHODS = {"aggregate", "declare", "group_by"}
HARMLESS_NAMES = {"mobula", "streams", *vars(builtins)}
#: The search asks about each statement many times.
STATEMENTS_CACHED = 4096


def with_versions(calls: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Adds before each sink and each stage a digest of the steps on the way from the last declared stage."""
    versioned: list[dict[str, Any]] = []
    # The stream and each open branch have a way, which is `None` unless it comes from a declared stage.
    ways: list[list[Any] | None] = [None]
    for index, call in enumerate(calls):
        if ways[-1] is not None and (_is_stage(call) or "write" in call):
            versioned.append({"declared": {"way": _digest(ways[-1])}})
        versioned.append(call)
        if "by" in call:
            ways[-1] = None
        elif _is_stage(call):
            (stage,) = call["declared"].values()
            ways[-1] = prefix = [("prefix", stage["prefix"])] if "prefix" in stage else []
            onward = takewhile(lambda it: not _is_stage(it), calls[index + 1 :])
            code = [step for it in onward for step in _functions(it)] + prefix
            # Stored streams need this digest to stay as it is in release 0.5.0.
            versioned.append({"declared": {"version": version_of(code) if code else ""}})
            own = stage["finish"].args[0] if "finish" in stage else {}
            versioned += [{"declared": {"own_column": (name, _digest([own[name]]))}} for name in own]
        elif "begin_branch" in call:
            ways.append(ways[-1])
        elif "end_branch" in call:
            ways.pop()
        elif ways[-1] is not None and getattr(call.get("map"), "runner", None) is not OwnAggregates:
            has_other_code = "ask" in call or "lookup" in call.get("declared", ())
            ways[-1] = ways[-1] + (["other code"] if has_other_code else _functions(call))
    return versioned


class Behaviour(WithoutAnnotations):
    """Leaves out comments, docstrings, positions, and the parts of a module that a function does not use."""

    def __init__(self) -> None:
        super().__init__()
        # There is no snapshot while a node imports its app.
        self.modules = dict(self.modules)
        for name, spec in own_specs():
            with suppress(OSError):
                text = getattr(spec.loader, "text", None) or Path(spec.origin).read_bytes()
                self.modules.setdefault(name, Source(spec.origin, text))

    def parts(self, value: Any) -> list[bytes]:
        if isinstance(value, CodeType):
            # A docstring is a constant that no instruction loads.
            steps = [
                (it.opname, value.co_consts[it.arg or 0] if it.opcode in dis.hasconst else it.arg)
                for it in dis.get_instructions(value)
            ]
            names = [value.co_names, value.co_varnames, value.co_freevars]
            return [self.of([steps, names, getattr(value, "co_exceptiontable", b"")])]
        if (
            isinstance(value, (type, FunctionType))
            and is_imported(value)
            and value.__module__ in self.modules
        ):
            used = _statements_for(value.__qualname__.split(".")[0], self.modules[value.__module__].text)
            package = sys.modules[value.__module__].__package__
            imported = sorted({name for it in used for name in imports_in(it, package)})
            others = [part for name in imported for part in self.module_parts(name)]
            return [value.__qualname__.encode(), *(ast.dump(it).encode() for it in used), *others]
        return super().parts(value)

    def module_parts(self, name: str) -> list[bytes]:
        first, *texts = super().module_parts(name)
        return [first, *(ast.dump(_parsed(text)).encode() for text in texts)]


def _digest(code: list[Any]) -> str:
    if not code:
        return ""
    digests = Behaviour()
    try:
        return digests.of_deep(code).hex()[:12]
    except (RecursionError, SyntaxError, ValueError):
        # Python cannot write every valid statement back, so any edit of such a module counts.
        plain = WithoutAnnotations()
        plain.modules = digests.modules
        return plain.of_deep(code).hex()[:12]


def _is_stage(call: dict[str, Any]) -> bool:
    return "by" in call or any(it in call.get("declared", ()) for it in ("aggregate", "join", "top"))


def _functions(call: dict[str, Any]) -> list[Any]:
    steps = [(name, call[name]) for name in FUNCTION_STEPS if name in call]
    return [(name, it.args if isinstance(it, Part) else it) for name, it in steps]


def _parsed(text: bytes) -> ast.Module:
    """Returns a module without its docstrings."""
    module = ast.parse(text)
    for node in ast.walk(module):
        if isinstance(node, (ast.Module, *DEFINITIONS)) and ast.get_docstring(node) is not None:
            node.body = node.body[1:] or [ast.Pass()]
    return module


def _statements_for(name: str, text: bytes) -> list[ast.stmt]:
    """Returns the statements of a module that a name may depend on."""
    statements: list[ast.stmt] = []
    for it in _parsed(text).body:
        if isinstance(it, ast.ImportFrom):
            statements += [ast.ImportFrom(it.module, [alias], it.level) for alias in it.names]
        elif not (isinstance(it, ast.If) and not it.orelse and ast.unparse(it.test) == SCRIPT_ONLY):
            statements.append(it)
    used: list[ast.stmt] = []
    needed = {name, "*"}
    definitions = {it.name: it for it in statements if isinstance(it, DEFINITIONS)}
    while (found := [it for it in statements if _may_change(it, needed, definitions)]) != used:
        used = found
        needed.update(*map(_globals_in, used))
        # A function of another module may change what has been imported from there.
        modules = needed | {it.module for it in used if isinstance(it, ast.ImportFrom)}
        siblings = [it for it in statements if isinstance(it, ast.ImportFrom) and it.module in modules]
        called = {name for it in statements if _is_assignment(it) for name in _callees(it)}
        needed.update(*(_bound(it) & called for it in siblings if not (it.module or "").startswith("mobula")))
    # The order of functions and imports matters only among those of one name.
    return sorted(used, key=lambda it: sorted(_bound(it)) if isinstance(it, DEFINITIONS + IMPORTS) else [])


def _may_change(statement: ast.stmt, names: set[str], definitions: Mapping[str, ast.stmt]) -> bool:
    """Whether a statement binds one of these names, or may change a value behind one."""
    if _bound(statement) & names or "globals" in names:
        return True
    if isinstance(statement, DEFINITIONS):
        # A decorator or a base class may keep a registry.
        takers = [*statement.decorator_list, *getattr(statement, "bases", ())]
        return any(not ast.unparse(it).split("(")[0].endswith("dataclass") for it in takers)
    # Data frames have methods of the same names as streams.
    parts = (it for it in ast.walk(statement) if isinstance(it, (ast.Attribute, ast.Subscript)))
    if any(isinstance(it.ctx, ast.Store) for it in parts):
        return True
    if _builds_a_stream(statement) or isinstance(statement, IMPORTS):
        return False
    if isinstance(statement, (ast.Assign, ast.AnnAssign)):
        targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
        is_plain = all(isinstance(it, ast.Name) for it in targets)
    else:
        builds = any(map(_builds_a_stream, _called_by(statement, definitions)))
        is_plain = builds and isinstance(statement, ast.Expr)
    calls = [it for it in ast.walk(statement) if isinstance(it, ast.Call)]
    reached = {it.id for call in calls for it in ast.walk(call) if isinstance(it, ast.Name)}
    reached.update(*map(_globals_in, _called_by(statement, definitions)))
    # A function is no value that could change, and neither is Mobula or what is built in.
    functions = {name for name, it in definitions.items() if not isinstance(it, ast.ClassDef)}
    return not is_plain or bool(reached & names - functions - HARMLESS_NAMES)


def _is_assignment(statement: ast.stmt) -> bool:
    return isinstance(statement, (ast.Assign, ast.AnnAssign)) and not _builds_a_stream(statement)


@lru_cache(STATEMENTS_CACHED)
def _builds_a_stream(statement: ast.stmt) -> bool:
    return any(isinstance(it, ast.Attribute) and it.attr in STREAM_METHODS for it in ast.walk(statement))


def _called_by(statement: ast.stmt, definitions: Mapping[str, ast.stmt]) -> list[ast.stmt]:
    """Returns the functions and classes of its module that a statement may call, also indirectly."""
    found = [statement]
    for caller in found:
        callees = [definitions[name] for name in _callees(caller) & definitions.keys()]
        found += [it for it in callees if it not in found]
    return found[1:]


@lru_cache(STATEMENTS_CACHED)
def _callees(statement: ast.stmt) -> set[str]:
    """Returns the names that a statement calls, or passes to anything but a step of a stream."""
    nodes: list[ast.expr] = []
    for call in (it for it in ast.walk(statement) if isinstance(it, ast.Call)):
        nodes.append(call.func.value if isinstance(call.func, ast.Attribute) else call.func)
        if getattr(call.func, "attr", None) not in FUNCTION_STEPS:
            nodes += [*call.args, *(it.value for it in call.keywords)]
    return {it.id for it in nodes if isinstance(it, ast.Name)}


@lru_cache(STATEMENTS_CACHED)
def _globals_in(statement: ast.stmt) -> set[str]:
    """Returns the names that a statement uses, except for the local variables of its functions."""
    tables = [symtable(ast.unparse(ast.fix_missing_locations(statement)), "<statement>", "exec")]
    names: set[str] = set()
    for table in tables:
        tables += table.get_children()
        # The body of a class can read a global variable before it binds the same name.
        # Annotations, type parameters and aliases have scopes of their own, like that of a function.
        is_function = table.get_type() not in ("module", "class")
        names |= {it.get_name() for it in table.get_symbols() if it.is_global() or not is_function}
    return names


@lru_cache(STATEMENTS_CACHED)
def _bound(statement: ast.stmt) -> set[str]:
    if isinstance(statement, DEFINITIONS):
        return {statement.name}
    nodes = list(ast.walk(statement))
    aliases = {(it.asname or it.name).split(".")[0] for it in nodes if isinstance(it, ast.alias)}
    return aliases | {it.id for it in nodes if isinstance(it, ast.Name) and isinstance(it.ctx, ast.Store)}
