"""cloudpickle, which sends the code of a script by value, extended to the annotations of Python 3.14."""

from __future__ import annotations

import pickle
import sys
from dataclasses import is_dataclass
from functools import partial
from io import BytesIO
from types import FunctionType
from typing import Any, ForwardRef, TypeVar

import cloudpickle

if sys.version_info < (3, 14):
    Pickler = cloudpickle.Pickler
else:
    from typing import is_typeddict

    from annotationlib import Format, get_annotations

    from .annotations import annotations_of, evaluate_annotations, holds_globals

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def reducer_override(self, value: Any) -> Any:
            if type(value) is FunctionType:
                return self._reduce_function(value)
            if isinstance(value, type):
                return self._reduce_class(value)
            if holds_globals(value):
                text = value.evaluate(format=Format.STRING)
                return partial(ForwardRef, is_class=value.__forward_is_class__), (text,)
            if type(value) is TypeVar and not _has_known_bounds(value):
                return TypeVar, (value.__name__,)
            return super().reducer_override(value)

        def _reduce_function(self, function: FunctionType) -> Any:
            # A wrapper of a class has this as an attribute. It holds the namespace of that class.
            if function.__name__ == "__annotate__":
                return type(None), ()
            try:
                return super().reducer_override(function)
            except Exception:
                return super().reducer_override(_with_readable_annotations(function))

        def _reduce_class(self, cls: Any) -> Any:
            """cloudpickle would drop annotations that nothing has read yet."""
            reduced = super().reducer_override(cls)
            is_by_value = reduced is not NotImplemented and len(reduced) > 2
            if is_by_value and cls.__annotate__ and "__annotations_cache__" not in vars(cls):
                members, _ = reduced[2]
                members["__annotations_cache__"] = _sent_annotations(cls)
            return reduced

    def _sent_annotations(cls: Any) -> dict[str, Any]:
        """The types of a record are part of it. Another class may name what cannot be pickled."""
        values = evaluate_annotations(cls)
        if is_dataclass(cls) or is_typeddict(cls) or issubclass(cls, tuple):
            return values
        texts = get_annotations(cls, format=Format.STRING)
        return {name: it if _is_importable(it) else texts[name] for name, it in values.items()}

    def _is_importable(kind: Any) -> bool:
        try:
            return b"__main__" not in pickle.dumps(kind)
        except Exception:
            return False

    def _with_readable_annotations(function: FunctionType) -> FunctionType:
        copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
        for name in "__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__":
            setattr(copy, name, getattr(function, name))
        copy.__dict__, copy.__annotations__ = function.__dict__, annotations_of(function)
        return copy

    def _has_known_bounds(variable: TypeVar) -> bool:
        try:
            _ = variable.__bound__, variable.__constraints__
        except Exception:
            return False
        return True


def dumps(obj: Any, protocol: int | None = None, buffer_callback: Any = None) -> bytes:
    file = BytesIO()
    Pickler(file, protocol, buffer_callback).dump(obj)
    return file.getvalue()
