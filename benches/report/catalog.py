"""What is measured, as `catalog.toml` lists it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tomllib

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Row:
    text: str
    # The fields that select its lines from the output of the suite, of which `bench` is required.
    fields: dict[str, Any]
    # What the side `alone` is in this bench, if the row shows it.
    alone: str | None = None
    # The same, if that side is Mobula with less work, so that the ratio is neither a win nor a loss.
    smaller: str | None = None
    # The sides that stall for a whole transfer. A ratio to them would only tell how long that transfer is.
    stalled: Sequence[str] = ()


@dataclass(frozen=True)
class Section:
    name: str
    suite: str
    sides: list[str]
    rows: list[Row]
    # The rivals' packages, each with the virtual environment into which the suite installs it.
    packages: dict[str, str]


def _row(
    text: str,
    alone: str | None = None,
    smaller: str | None = None,
    stalled: Sequence[str] = (),
    **fields: Any,
) -> Row:
    return Row(text, fields, alone, smaller, stalled)


def _section(name: str, entry: dict[str, Any]) -> Section:
    rows = [_row(**row) for row in entry["rows"]]
    return Section(name, entry.get("suite", name), entry["sides"], rows, entry.get("packages", {}))


_CATALOG = tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))
RIVALS: dict[str, str] = _CATALOG["rivals"]
BASELINES: dict[str, str] = _CATALOG["baselines"]
SECTIONS = {name: _section(name, entry) for name, entry in _CATALOG["sections"].items()}
