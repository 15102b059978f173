"""Selects the figures of a section from the lines that its suite has printed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .catalog import BASELINES, RIVALS, Row, Section

Line = dict[str, Any]


class ReportError(Exception):
    """A section could not be measured or written."""


@dataclass(frozen=True)
class Other:
    name: str
    value: float
    # The lowest and the highest round.
    range: Sequence[float]
    # Above 1 if Mobula is better, whether the unit is a rate, a time or a size.
    ratio: float
    is_rival: bool
    # Its range overlaps Mobula's, so the ratio may be noise.
    is_tie: bool
    # The row names it as stalled, so its ratio is not shown.
    is_stalled: bool


@dataclass(frozen=True)
class Figure:
    row: Row
    ours: Line
    # Rivals come before baselines, and the strongest of each comes first.
    others: list[Other]


def figures_of(section: Section, lines: list[Line]) -> list[Figure]:
    # Without a rival, Mobula would seem to be compared with the best one.
    if absent := set(section.sides) - {line["who"] for line in lines}:
        raise ReportError(f"{', '.join(sorted(absent))} took no part: install it, and run this section anew")
    return [_figure(row, lines) for row in section.rows]


def _figure(row: Row, lines: list[Line]) -> Figure:
    selected = [line for line in lines if row.fields.items() <= line.items()]
    sides = {line["who"]: line for line in selected}
    if "mobula" not in sides or len(sides) != len(selected):
        raise ReportError(f"{row.fields} must select one line of each side: correct catalog.toml")
    ours = sides.pop("mobula")

    others = [
        _other(ours, (RIVALS | BASELINES)[who], line, is_rival=who in RIVALS, is_stalled=who in row.stalled)
        for who, line in sides.items()
    ]
    if row.alone:
        others.append(_other(ours, row.alone, ours["alone"], is_rival=False))
    return Figure(row, ours, sorted(others, key=lambda other: (not other.is_rival, other.ratio)))


def _other(ours: Line, name: str, theirs: Line, *, is_rival: bool, is_stalled: bool = False) -> Other:
    value, (least, most) = theirs["value"], theirs["range"]
    ratio = ours["value"] / value if ours["unit"].endswith("/s") else value / ours["value"]
    is_tie = least <= ours["range"][1] and ours["range"][0] <= most
    return Other(name, value, (least, most), ratio, is_rival, is_tie, is_stalled)
