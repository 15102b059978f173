"""Shows rows and progress, in a terminal or in a notebook."""

from __future__ import annotations

import html
import sys
from typing import Any

from .._text import printable

ROWS_MAX = 50
CHARS_MAX = 60


class Preview:
    """The first rows of a pipeline, which print as a table. It has all attributes of its pyarrow `table`."""

    def __init__(self, table: Any) -> None:
        self.table = table

    def __getattr__(self, name: str) -> Any:
        if name == "table" or name.startswith("_"):
            raise AttributeError(name)
        return getattr(self.table, name)

    def __len__(self) -> int:
        return len(self.table)

    def __getitem__(self, key: Any) -> Any:
        return self.table[key]

    def __iter__(self) -> Any:
        return iter(self.table.to_pylist())

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        return self.table.__arrow_c_stream__(requested_schema)

    def __repr__(self) -> str:
        columns = self._columns()
        widths = [max(map(len, column)) for column in columns]
        lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in zip(*columns)]
        return "\n".join([*lines, *self._rest()])

    def _repr_html_(self) -> str:
        def line(cells: tuple[str, ...], tag: str) -> str:
            return "<tr>" + "".join(f"<{tag}>{html.escape(cell)}</{tag}>" for cell in cells) + "</tr>"

        names, types, *rows = zip(*self._columns())
        body = "".join(line(row, "td") for row in rows)
        head = line(names, "th") + line(types, "td")
        # The classes keep a notebook from taking `$` for the start of a formula.
        table = (
            f'<table class="tex2jax_ignore mathjax_ignore"><thead>{head}</thead><tbody>{body}</tbody></table>'
        )
        return table + "".join(self._rest())

    def _columns(self) -> list[list[str]]:
        first = self.table.slice(0, ROWS_MAX)
        pairs = zip(first.schema, first.columns)
        return [[_cut(it.name), _cut(str(it.type)), *map(_cell, column)] for it, column in pairs]

    def _rest(self) -> list[str]:
        return [f"and {len(self) - ROWS_MAX:,} more rows"] if len(self) > ROWS_MAX else []


class ProgressBar:
    """The progress of a job, below the cell of a notebook."""

    def __init__(self) -> None:
        self.handle = sys.modules["IPython.display"].display(
            self._content(None, 0, "starting"), raw=True, display_id=True
        )

    @staticmethod
    def is_possible() -> bool:
        shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
        return hasattr(shell, "kernel") and "IPython.display" in sys.modules

    def show(self, rows: int, all_rows: int, text: str) -> None:
        self.handle.update(self._content(rows, all_rows, text), raw=True)

    def close(self) -> None:
        self.handle.update({"text/plain": "", "text/html": ""}, raw=True)

    @staticmethod
    def _content(rows: int | None, all_rows: int, text: str) -> dict[str, str]:
        value = "" if rows is None else f' value="{rows}" max="{max(all_rows, 1)}"'
        bar = f'<progress style="width: 100%"{value}></progress><pre>{html.escape(text)}</pre>'
        return {"text/plain": text, "text/html": bar}


def _cell(scalar: Any) -> str:
    if not scalar.is_valid:
        return "null"
    values = getattr(scalar, "values", None)
    if values is not None and not callable(values) and len(values) > CHARS_MAX:
        return _cut(f"{len(values):,} values: {values[:CHARS_MAX].to_pylist()}")
    value = scalar.as_py()
    return f"{len(value):,} bytes" if isinstance(value, bytes) else _cut(str(value))


def _cut(text: str) -> str:
    shown = printable(text[: CHARS_MAX + 1])
    return shown if len(shown) <= CHARS_MAX else shown[: CHARS_MAX - 3] + "..."
