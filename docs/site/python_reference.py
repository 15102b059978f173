"""Generates the reference of the Python package from its source, without importing it."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import griffe  # type: ignore[import-not-found, unused-ignore]
from staging import DOCS, ROOT

OF_SWEEPS = "Grid Reporter Search SweepResult Trial each_trial load".split()
# The file name and the title of each page, and its content. A module stands for its `__all__`.
TOPICS = [
    ("tasks", "Tasks, actors and objects", ["actor", "api"]),
    ("durable", "Workflows and entities", ["durable"]),
    ("serving", "Services and language models", ["serving", "service", "llm"]),
    ("data", "Data pipelines", ["data"]),
    ("streams", "Streams", ["streams"]),
    ("training", "Training, sweeps and Dask", ["train", *(f"sweeps.{it}" for it in OF_SWEEPS), "dask"]),
    ("agents", "Agents and MCP", ["agents.pydantic_ai", "agents.openai", "agents.langgraph", "mcp"]),
    ("process", "Python inside a Rust program", ["process", "data_stage"]),
]
# The classes that programs construct. The constructors of the others, such as handles, are internal.
CONSTRUCTED = """
    Asha Checkpointer CrashTest Decayed Embeddings End Env Err Executor Grid HttpError MobulaDurability Ok
    Queue Router Session Sliding ToolCall Tumbling Usage Workflow
""".split()


def index(link: Callable[[str, str], str]) -> str:
    """Returns a table for each topic, with the first sentence about each name."""
    lines, missing = [], set(map(definition, package().exports))
    for page, title, parts in TOPICS:
        lines += [f"## {title}", "", "| name | purpose |", "|---|---|"]
        for name in names(parts):
            lines.append(f"| [`mobula.{name}`]({link(page, name)}) | {summary(name)} |")
            missing.discard(definition(name))
        lines.append("")
    if missing:
        raise SystemExit(f"{__file__}: add {sorted(it.name for it in missing)} to TOPICS")
    return "\n".join(lines)


def link_to_source(page: str, name: str) -> str:
    return f"../../{definition(name).filepath.relative_to(ROOT)}"


def link_to_page(page: str, name: str) -> str:
    return f"python/{page}.md#mobula.{name}"


def pages() -> dict[Path, str]:
    """Returns the pages that only the site has. mkdocstrings expands each line with `:::`."""
    return {
        DOCS / f"reference/python/{page}.md": "\n".join([f"# {title}\n", *map(entry, names(parts))])
        for page, title, parts in TOPICS
    }


def entry(name: str) -> str:
    item = definition(name)
    options = {"merge_init_into_class": item.name in CONSTRUCTED, "show_if_no_docstring": is_record(item)}
    return f"::: mobula.{name}\n    options: {json.dumps(options)}\n"


def is_record(item: Any) -> bool:
    """Whether it is a class that declares fields, which are worth listing even without a comment."""
    if not item.is_class or not any(member.is_attribute for member in item.members.values()):
        return False
    return "dataclass" in item.labels or "NamedTuple" in map(str, item.bases)


def names(parts: list[str]) -> list[str]:
    """Returns the public names of a topic: first its functions, and then its classes."""
    found = []
    for part in parts:
        item = package()[part]
        found += [shortest(part, name) for name in item.exports] if item.is_module else [part]
    return sorted(found, key=lambda name: (definition(name).is_class, name))


def shortest(module: str, name: str) -> str:
    """Prefers `mobula.task` to `mobula.api.task`. `mobula.Actor` would be mistaken for `mobula.actor`."""
    is_at_top = name in package().exports and definition(name) is definition(f"{module}.{name}")
    return name if is_at_top and module != "process" else f"{module}.{name}"


def summary(name: str) -> str:
    docstring = definition(name).docstring
    if docstring is None:
        raise SystemExit(f"mobula.{name} needs a docstring")
    paragraph = " ".join(docstring.value.split("\n\n")[0].split())
    return re.split(r"(?<=\.) (?=[A-Z`])", paragraph)[0].replace("|", r"\|")


def definition(name: str) -> Any:
    item = package()[name]
    return item.final_target if item.is_alias else item


@cache
def package() -> Any:
    return griffe.load("mobula", search_paths=[ROOT / "python"], allow_inspection=False)
