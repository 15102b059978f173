"""Keeps the state of a graph whole, which a workflow reads from its checkpoint before every superstep."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any, NoReturn

from langchain_core.messages import BaseMessage
from langgraph.checkpoint.serde._msgpack import SAFE_MSGPACK_TYPES
from langgraph.types import Send

from .._durable import values
from .._durable.errors import described
from .._runtime.errors import SerializationError
from ._values import REMEDY, Forms, is_plain, why_lost

# The type of a pair whose bytes are a form of `_values.py`. All other types are those of LangGraph.
FORM = "mobula/1"

Typed = tuple[str, bytes]


def _raise_unreadable(problem: str) -> NoReturn:
    raise SerializationError(f"a value in the state of the graph cannot be read: {problem}")


class GraphValues(Forms):
    """Adds forms to LangGraph's serializer, which loses tuples, time zones and the classes within models."""

    def __init__(
        self,
        serde: Any,
        warnings: set[str] | None = None,
        on_unreadable: Callable[[str], NoReturn] = _raise_unreadable,
    ) -> None:
        super().__init__(self._note_doubt)
        self._serde, self._on_unreadable = serde, on_unreadable
        self.warnings = set() if warnings is None else warnings

    def encode(self, value: Any, what: str) -> Typed:
        """Raises what LangGraph raises for a value that it cannot store at all."""
        typed: Typed = self._serde.dumps_typed(value)
        try:
            return typed if is_plain(value) else (FORM, values.packed(self.form_of(value)))
        except Exception as error:
            self.warnings.add(f"{what} changes when it is stored ({why_lost(error)}): {REMEDY}")
            return typed

    def decode(self, typed: Sequence[Any]) -> Any:
        if typed[0] != FORM:
            return self._serde.loads_typed((typed[0], bytes(typed[1])))
        try:
            return self.value_of(values.unpacked(bytes(typed[1])))
        except Exception as error:
            self._on_unreadable(described(error))

    def form_of(self, value: Any) -> Any:
        if isinstance(value, BaseMessage):
            # Each superstep writes and reads all messages, and validating them would take most of its time.
            with suppress(SerializationError):
                return self._by_fields(value)
        return super().form_of(value)

    def value_of(self, form: Any) -> Any:
        if type(form) is list and form[0] == "foreign":
            return self._serde.loads_typed((form[1], bytes(form[2])))
        return super().value_of(form)

    def _note_doubt(self, doubt: str) -> None:
        """The log gets it too, since only a later superstep records the warnings."""
        self.warnings.add(f"a value in the state of the graph {doubt}")
        values.report_doubts([doubt])

    def _by_framework(self, value: Any) -> list[Any]:
        return ["foreign", *self._serde.dumps_typed(value)]

    def _fields_of(self, value: Any) -> dict[str, Any] | None:
        if type(value) is Send:
            return {name: getattr(value, name) for name in Send.__slots__}
        return super()._fields_of(value)

    def _record(self, kind: Any, fields: dict[str, Any], given: list[str] | None) -> Any:
        return Send(**fields) if kind is Send else super()._record(kind, fields, given)

    def _class_at(self, path: str) -> type:
        """Imports the module as LangGraph does, and likewise only if its serializer allows the class."""
        module, _, name = path.partition(":")
        allowed, key = getattr(self._serde, "_allowed_msgpack_modules", None), (module, name.split(".")[-1])
        is_safe = key in SAFE_MSGPACK_TYPES or module == "langgraph.checkpoint.serde.types"
        if not (allowed is True or is_safe or key in (allowed or ())):
            raise TypeError(f"the serializer does not allow the class {path}")
        import_module(module)
        return super()._class_at(path)
