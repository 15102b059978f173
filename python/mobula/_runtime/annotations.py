"""Reads signatures and annotations, of which some may name types that only type checkers import.

Since Python 3.14, annotations are evaluated when they are read, and an annotation that fails hides all the
others. Here, such an annotation is its text, as it would be with `from __future__ import annotations`.
"""

from __future__ import annotations

import inspect
import sys
from contextlib import suppress
from functools import partial
from typing import Any, ForwardRef, get_args

if sys.version_info < (3, 14):
    signature_of = inspect.signature

    def annotations_of(owner: Any) -> dict[str, Any]:
        return getattr(owner, "__annotations__", {})

else:
    from annotationlib import Format, call_annotate_function

    def signature_of(function: Any, *, follow_wrapped: bool = True) -> inspect.Signature:
        read = partial(inspect.signature, function, follow_wrapped=follow_wrapped)
        with suppress(Exception):
            return read()
        values, texts = read(annotation_format=Format.FORWARDREF), read(annotation_format=Format.STRING)
        parameters = [
            it.replace(annotation=_value_or_text(it.annotation, texts.parameters[name].annotation))
            for name, it in values.parameters.items()
        ]
        result = _value_or_text(values.return_annotation, texts.return_annotation)
        return values.replace(parameters=parameters, return_annotation=result)

    def annotations_of(owner: Any) -> dict[str, Any]:
        with suppress(Exception):
            return getattr(owner, "__annotations__", {})
        return evaluate_annotations(owner)

    def evaluate_annotations(owner: Any) -> dict[str, Any]:
        """Unlike `__annotations__`, this leaves no cache in a class, which would change its digest."""
        read = partial(call_annotate_function, owner.__annotate__, owner=owner)
        values, texts = read(Format.FORWARDREF), read(Format.STRING)
        return {name: _value_or_text(it, texts[name]) for name, it in values.items()}


def holds_globals(value: Any) -> bool:
    """Whether it stands for an unknown type, as in the fields of a dataclass, and holds its whole module."""
    return type(value) is ForwardRef and getattr(value, "__globals__", None) is not None


def _value_or_text(value: Any, text: str) -> Any:
    return text if _is_incomplete(value) else value


def _is_incomplete(kind: Any) -> bool:
    # The parameters of a `Callable` are a list.
    parts = kind if type(kind) is list else get_args(kind)
    return type(kind) is ForwardRef or any(map(_is_incomplete, parts))
