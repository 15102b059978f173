"""Checks the arguments of a call where it is made."""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence
from contextlib import suppress
from types import FunctionType, MethodType
from typing import Any

from .annotations import signature_of

# The name and the kind of each parameter, and whether it has a default. Handles of actors carry these.
Parameters = tuple[tuple[str, int, bool], ...]

CHECKED_SHAPES_MAX = 64


class Signature:
    """What a function takes. Without parameters, it accepts any arguments."""

    def __init__(self, name: str, parameters: Parameters | None) -> None:
        self.name, self.parameters = name, parameters
        # Binding takes longer than sending a call, so each shape of arguments is checked once.
        self.checked: set[object] = set()

    @classmethod
    def of(cls, target: Any, name: str) -> Signature:
        """Returns the signature of a function, or that of the constructor of a class."""
        if not isinstance(target, type):
            return cls(name, parameters_of(target))
        constructor = inspect.getattr_static(target, "__init__")
        makers = inspect.getattr_static(type(target), "__call__"), inspect.getattr_static(target, "__new__")
        if makers != (vars(type)["__call__"], vars(object)["__new__"]):
            return cls(name, None)
        return cls(name, () if constructor is object.__init__ else parameters_of_method(target, "__init__"))

    def check(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        """Raises the `TypeError` that the call would raise."""
        shape = (len(args), *kwargs) if kwargs else len(args)
        if shape in self.checked or self.parameters is None:
            return
        empty = inspect.Parameter.empty
        parameters = [
            inspect.Parameter(name, kind, default=None if has_default else empty)  # type: ignore[arg-type]
            for name, kind, has_default in self.parameters
        ]
        signature = inspect.Signature(parameters)
        try:
            # The partial check names a misspelt keyword instead of the argument that is missing.
            signature.bind_partial(*args, **kwargs)
            signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}(): {error}") from None
        if len(self.checked) < CHECKED_SHAPES_MAX:
            self.checked.add(shape)


def parameters_of(function: Any) -> Parameters | None:
    """Returns None unless it is written in Python.

    A decorator may add arguments, so its own parameters count.
    """
    if isinstance(function, (FunctionType, MethodType)):
        with suppress(TypeError, ValueError):
            found = signature_of(function, follow_wrapped=False).parameters.values()
            return tuple((it.name, int(it.kind), it.default is not it.empty) for it in found)
    return None


def parameters_of_method(cls: type, name: str) -> Parameters | None:
    member = inspect.getattr_static(cls, name, None)
    if isinstance(member, FunctionType):
        return parameters_of(MethodType(member, cls))
    return parameters_of(getattr(cls, name)) if isinstance(member, (staticmethod, classmethod)) else None
