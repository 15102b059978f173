"""Hands the events of a source with a declared class to the code of a stream as instances of that class.

Events are JSON between steps. The node gives each field its form, and one step checks the result, so that
reading it in a later step cannot fail.
"""

from __future__ import annotations

import copyreg
from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from typing import Any, get_type_hints

import msgspec

from .._runtime.annotations import annotations_of
from .errors import StreamError
from .events import decode
from .models import constructed, is_model, validated, values_of
from .parts import Function, Part
from .shapes import Description, Shape

#: After these steps, the events are no longer those of the source.
REPLACING = {"ask", "by", "declared", "flat_map", "map"}
#: These have records of their own.
DIVERTING = {"bad", "late"}
CONSTRAINTS = ("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length", "tz")


class EventClass:
    """A declared class in a form that reaches a worker. Calling it checks an event of the source."""

    def __init__(self, cls: type, description: Description) -> None:
        self.cls, self.keys = cls, description.keys
        others = [it for it in description.classes if not is_model(it)]
        self.has_models = others != description.classes
        # An annotation in quotes may refer to a name that only the script has.
        bases = {base for it in others for base in it.__mro__ if annotations_of(base)}
        self.hints = {base: get_type_hints(base, include_extras=True) for base in bases}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        for base, hints in self.hints.items():
            annotations_of(base).update({name: hints[name] for name in annotations_of(base)})

    def drop_caches(self) -> None:
        """msgspec keeps something in each class that it has seen, with which that cannot be pickled."""
        for base in self.hints:
            if "__msgspec_cache__" in vars(base):
                delattr(base, "__msgspec_cache__")

    def __call__(self, event: Any) -> Any:
        instance: Any = msgspec.convert(event, self.cls, str_keys=True, dec_hook=validated)
        if not self.has_models:
            return instance
        checked = msgspec.to_builtins(instance, builtin_types=(bytes, bytearray), enc_hook=values_of)
        # A validator may have returned a value of another type.
        self.read(checked)
        return checked

    def read(self, event: Any) -> Any:
        """Makes an instance of an event that has been checked."""
        return msgspec.convert(event, self.cls, str_keys=True, dec_hook=constructed)


def declaration(cls: type) -> tuple[Shape, Part]:
    """Returns what the node needs for `typed`: the shape, and the function that checks an event."""
    try:
        description = Description(cls)
    except NameError as error:
        remedy = "define or import it at the top of the module"
        raise TypeError(f"{cls.__name__} has a field of an unknown type ({error}): {remedy}") from None
    return description.shape, Part(Function, EventClass(cls, description), "typed")


def with_classes(
    source: dict[str, Any], calls: Sequence[dict[str, Any]]
) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Returns a definition in which each part that gets the events of the source knows their classes."""
    classes = _distinct(_classes_of(source))
    if not classes:
        return source, list(calls)
    for it in classes:
        it.drop_caches()
    # The stream and each open branch have the classes, until a step replaces their events.
    marked, branches = [], [classes]
    for call in calls:
        marked.append(call if call.keys() & DIVERTING else _marked(call, branches[-1]))
        if call.keys() & REPLACING:
            branches[-1] = []
        elif "begin_branch" in call:
            branches.append(branches[-1])
        elif "end_branch" in call:
            branches.pop()
    return _marked(source, classes), marked


def reader_of(part: Part) -> Callable[[bytes], Any]:
    """Returns the function that reads an event for a part."""
    if not part.classes:
        return decode
    if len(part.classes) == 1:
        return msgspec.json.Decoder(part.classes[0].cls, dec_hook=constructed).decode
    return partial(_read_one_of, {it.keys: it for it in part.classes})


def _read_one_of(classes: dict[frozenset[str], EventClass], line: bytes) -> Any:
    event = decode(line)
    return classes[frozenset(event)].read(event)


def _classes_of(source: dict[str, Any]) -> list[EventClass | None]:
    """Returns the class of each merged source, by the rule for all settings."""
    classes: list[EventClass | None] = [None]
    for call in source["calls"]:
        if "typed" in call:
            declared = call["typed"][1].args[0]
            classes = [declared] if len(classes) == 1 else [it or declared for it in classes]
        elif "merge" in call or "then" in call:
            classes += _classes_of(call["merge"] if "merge" in call else call["then"][1])
    return classes


def _distinct(classes: list[EventClass | None]) -> list[EventClass]:
    if any(classes) and not all(classes):
        raise StreamError("only some of the merged sources are `typed`: declare the class of each")
    by_keys: dict[frozenset[str], EventClass] = {}
    for it in filter(None, classes):
        if (other := by_keys.setdefault(it.keys, it)).cls is not it.cls:
            names = f"{other.cls.__name__} and {it.cls.__name__}"
            raise StreamError(f"{names} have the same fields: give one a further field with a default")
    return list(by_keys.values())


def _marked(value: Any, classes: list[EventClass]) -> Any:
    """Copies the parts, because other definitions may share them."""
    if isinstance(value, Part):
        part = copy(value)
        part.classes = classes
        return part
    if isinstance(value, dict):
        return {key: it if key in ("decode", "typed") else _marked(it, classes) for key, it in value.items()}
    return [_marked(it, classes) for it in value] if isinstance(value, (list, tuple)) else value


def _reduce_constraints(meta: msgspec.Meta) -> tuple[Any, tuple[Any, ...]]:
    """msgspec cannot pickle them, and a class of a script travels with its annotations."""
    return partial(msgspec.Meta, **{name: getattr(meta, name) for name in CONSTRAINTS}), ()


copyreg.pickle(msgspec.Meta, _reduce_constraints)
