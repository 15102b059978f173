"""Writes the types and signatures in rustdoc's JSON as text that reads like Rust."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

Json = Any


def variant(value: Json) -> tuple[str, Json]:
    """Splits an enum of rustdoc into the name of its variant and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def listed(parts: Iterable[str], before: str, after: str = "", between: str = ", ") -> str:
    text = between.join(parts)
    return f"{before}{text}{after}" if text else ""


class Writer:
    """Names of arguments are left out, since callers do not depend on them."""

    def __init__(self, name_of: Callable[[Json], str]) -> None:
        self.name_of = name_of

    def function(self, function: Json) -> str:
        generics, signature = function["generics"], function["sig"]
        inputs = ", ".join(
            self.type(it).replace("Self", "self", 1) if name == "self" else self.type(it)
            for name, it in signature["inputs"]
        )
        marks = [mark for mark in ("async", "unsafe") if function["header"][f"is_{mark}"]]
        output = self.output(signature["output"])
        return f"{self.parameters(generics)}({inputs}){output}{self.where(generics)}{listed(marks, ' ')}"

    def type(self, value: Json) -> str:
        kind, it = variant(value)
        if kind == "resolved_path":
            return self.path(it)
        if kind == "borrowed_ref":
            marks = [it["lifetime"], it["is_mutable"] and "mut"]
            return f"&{listed(filter(None, marks), '', ' ', ' ')}{self.type(it['type'])}"
        if kind == "raw_pointer":
            return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
        if kind == "tuple":
            return f"({', '.join(map(self.type, it))})"
        if kind == "slice":
            return f"[{self.type(it)}]"
        if kind == "array":
            return f"[{self.type(it['type'])}; {it['len']}]"
        if kind == "impl_trait":
            return f"impl {self.bounds(it)}"
        if kind == "dyn_trait":
            return "dyn " + " + ".join(self.path(bound["trait"]) for bound in it["traits"])
        if kind == "function_pointer":
            inputs = ", ".join(self.type(argument) for _, argument in it["sig"]["inputs"])
            return f"fn({inputs}){self.output(it['sig']['output'])}"
        if kind == "qualified_path":
            return f"{self.type(it['self_type'])}::{it['name']}"
        if kind in ("generic", "primitive"):
            return str(it)
        raise ValueError(f"rustdoc has a kind of type that is unknown here: {kind}")

    def path(self, path: Json) -> str:
        return self.name_of(path) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if arguments is None:
            return ""
        kind, it = variant(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, it['inputs']))}){self.output(it['output'])}"
        return listed([*map(self.argument, it["args"]), *map(self.constraint, it["constraints"])], "<", ">")

    def argument(self, argument: Json) -> str:
        kind, it = variant(argument)
        if kind == "type":
            return self.type(it)
        return str(it["expr"] if kind in ("const", "constant") else it)

    def constraint(self, constraint: Json) -> str:
        kind, it = variant(constraint["binding"])
        bound = f" = {self.argument(it)}" if kind == "equality" else f": {self.bounds(it)}"
        return f"{constraint['name']}{bound}"

    def bounds(self, bounds: Json) -> str:
        return " + ".join(map(self.bound, bounds))

    def bound(self, bound: Json) -> str:
        kind, it = variant(bound)
        if kind == "trait_bound":
            return ("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"])
        return str(it) if kind == "outlives" else f"use<{', '.join(variant(name)[1] for name in it)}>"

    def parameters(self, generics: Json) -> str:
        parameters = []
        for parameter in generics["params"]:
            it = variant(parameter["kind"])[1]
            # `impl Trait` is written where its argument is.
            if not it.get("is_synthetic"):
                bounds = f": {self.bounds(it['bounds'])}" if it.get("bounds") else ""
                parameters.append(parameter["name"] + bounds + (" = _" if it.get("default") else ""))
        return listed(parameters, "<", ">")

    def where(self, generics: Json) -> str:
        predicates = (it.get("bound_predicate") for it in generics["where_predicates"])
        bounds = (f"{self.type(it['type'])}: {self.bounds(it['bounds'])}" for it in predicates if it)
        return listed(bounds, " where ")

    def output(self, output: Json) -> str:
        return "" if output is None else f" -> {self.type(output)}"
