"""The tables of docs/benchmarks.md."""

from __future__ import annotations

from collections.abc import Sequence

from .figures import Figure, Other, ReportError

END = "<!-- end -->"
UNITS = {"us": "µs", "msg/s": "messages/s", "req/s": "requests/s", "GB/s": "GB/s"}


def table(figures: list[Figure]) -> str:
    rows = [_row(figure) for figure in figures]
    header = [["Benchmark", "Mobula", "Others, and Mobula's ratio to each"], ["---"] * 3]
    columns = 3 if any(others for _, _, others in rows) else 2
    return "\n".join(f"| {' | '.join(cells[:columns])} |" for cells in header + rows)


def with_section(page: str, name: str, text: str) -> str:
    """Replaces the generated part of one section, and keeps the prose around it."""
    start = f"<!-- benches/run {name} -->"
    before, _, rest = page.partition(start)
    if END not in rest:
        raise ReportError(f"add the lines {start} and {END} to docs/benchmarks.md")
    return f"{before}{start}\n\n{text}\n\n{rest[rest.index(END) :]}"


def number(value: float, digits: int = 3) -> str:
    return f"{float(f'{value:.{digits}g}'):,.12g}"


def verdict(other: Other) -> str:
    """Returns Mobula's ratio to another side, or the word that takes its place."""
    if other.is_stalled:
        return "stalled"
    if other.is_tie:
        return "tie"
    times = f"{other.ratio:.2f}" if 0.1 <= other.ratio < 2 else number(other.ratio, 2)
    return f"{times}\N{MULTIPLICATION SIGN}"


def _row(figure: Figure) -> list[str]:
    scale, unit = _scaled(figure.ours["value"], figure.ours["unit"])
    ours = f"{number(figure.ours['value'] / scale)} {unit}<br>{_range(figure.ours['range'], scale)}"
    others = [_other(other, scale) for other in figure.others]
    if smaller := figure.row.smaller:
        others.insert(0, f"It is {number(figure.ours['ratio_to']['alone'])} times that for {smaller}.")
    return [f"{figure.row.text}<br>`{figure.ours['bench']}`", ours, "<br>".join(others)]


def _other(other: Other, scale: float) -> str:
    text = f"{other.name}: {number(other.value / scale)} {_range(other.range, scale)}, {verdict(other)}"
    return f"**{text}**" if other.ratio < 1 and not other.is_tie else text


def _range(ends: Sequence[float], scale: float) -> str:
    least, most = (number(end / scale) for end in ends)
    return f"({least} to {most})"


def _scaled(value: float, unit: str) -> tuple[float, str]:
    """Returns the unit in which a value is easiest to read, and its size."""
    name = UNITS.get(unit, unit.replace("/s", "s/s"))
    larger = {"ns": "µs", "us": "ms", "ms": "s"}
    if unit in larger and value >= 1e3:
        return 1e3, larger[unit]
    if value >= 1e6:
        return 1e6, "MB" if unit == "B" else f"million {name}"
    return 1, name
