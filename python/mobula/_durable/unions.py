"""Finds the member of a union that a stored value is."""

from __future__ import annotations

import dataclasses
from decimal import Decimal
from typing import Any, NamedTuple, get_origin

from .classes import SCALARS, is_model, is_plain_type, is_record, name_of, names_of
from .comparison import is_same
from .names import CLASS, VALUE, Named, as_named, has_names
from .reading import Doubt, Mismatch, Reader, Reading, other_class

Option = tuple[Any, Reader]


class Fit(NamedTuple):
    """What one member of a union makes of a value."""

    kind: Any
    value: Any
    trial: Reading

    def ignored_fields(self) -> int:
        return sum(len(it.unknown) for it in self.trial.records)


def union_reader(options: list[Option]) -> Reader:
    members = [it for it in options if it[0] is not type(None)]
    is_optional = len(members) < len(options)
    has_classes = not all(is_plain_type(kind) for kind, _ in members)

    def read(stored: Any, reading: Reading) -> Any:
        if stored is None and is_optional:
            return None
        if len(members) == 1:
            return members[0][1](stored, reading)
        fit = _member(members, stored, reading)
        reading.adopt(fit.trial)
        if type(stored) is Named and type(fit.value) is dict:
            reading.note_dict(stored, [kind for kind, _ in members])
        # A scalar is always read as the member that is its own type, if there is one.
        reading.needs_names |= has_classes and not (type(stored) in SCALARS and fit.kind is type(stored))
        return fit.value

    return read


def _member(members: list[Option], stored: Any, reading: Reading) -> Fit:
    """Goes by the names of classes if there are any, and otherwise by the shape of the value."""
    named = as_named(stored)
    content = stored if named is None else named.content
    members = sorted(members, key=lambda it: not _has_shape(content, it[0]))
    if named is not None or reading.rules.has_names or reading.is_exact:
        try:
            fit = _best_fit(members, stored, reading, is_exact=True)
        except Mismatch as error:
            if isinstance(error, Doubt) or reading.is_exact:
                raise
            members = members if named is None else _left_for(named, members, error)
        else:
            for it in fit.trial.members:
                it.mark_as_member()
            return fit
    return _best_fit(members, stored, reading, is_exact=False)


def _left_for(named: Named, members: list[Option], error: Mismatch) -> list[Option]:
    """Returns the members that may read a value whose own class has not taken it, or raises why none may."""
    records = [kind for kind, _ in members if is_record(get_origin(kind) or kind)]
    is_known = any(named.name in names_of(get_origin(kind) or kind) for kind in records)
    if named.is_member or is_known:
        members = []
    elif len(records) > 1:
        members = [it for it in members if it[0] not in records]
    if not members:
        raise error if is_known or error.path else other_class(named.name, "another class")
    return members


def _best_fit(members: list[Option], stored: Any, reading: Reading, is_exact: bool) -> Fit:
    fits: list[Fit] = []
    waived: list[Fit] = []
    errors: list[Mismatch] = []
    for kind, reader in members:
        trial = Reading(reading.rules, is_exact)
        try:
            fit = Fit(kind, reader(stored, trial), trial)
            (waived if trial.has_waived else fits).append(fit)
        except Mismatch as error:
            errors += [] if fits else [error]
        if fits and not reading.rules.is_sent:
            break
    # The checks of the members may be all that tells them apart.
    fits = fits or waived
    doubt = next((it for it in errors if isinstance(it, Doubt)), None)
    if doubt is not None and (not fits or fits[0].ignored_fields() or _is_plain(fits[0], stored)):
        raise doubt
    if not fits:
        raise _furthest(errors, members, stored)
    if rivals := _rivals(fits, stored):
        reading.doubt(_ambiguity([fits[0], *rivals], stored))
    return fits[0]


def _furthest(errors: list[Mismatch], members: list[Option], stored: Any) -> Mismatch:
    """The member that has the value's name, or else the one that came furthest, was probably meant."""
    named = as_named(stored)
    for (kind, _), error in zip(members, errors):
        if named is not None and is_record(kind) and named.name in names_of(kind):
            return error
    furthest = max(errors, key=lambda error: len(error.path))
    return furthest if furthest.path else Mismatch(f"is no {' or '.join(name_of(it) for it, _ in members)}")


def _rivals(fits: list[Fit], stored: Any) -> list[Fit]:
    """The other members that make something else of the value, and leave no more of it unread."""
    first, *others = fits
    if not others or _is_plain(first, stored):
        return []
    others = [it for it in others if it.ignored_fields() <= first.ignored_fields()]
    # A plain container is only a fallback, and a float would be the same number as a Decimal.
    if type(stored) not in SCALARS or type(first.value) is Decimal:
        others = [it for it in others if type(it.value) is str or not _is_plain(it, stored)]
    return [it for it in others if not is_same(first.value, it.value)]


def _is_plain(fit: Fit, stored: Any) -> bool:
    """Whether the member takes the value as it is."""
    return type(fit.value) in SCALARS or (not has_names(stored) and is_same(fit.value, stored))


def _ambiguity(fits: list[Fit], stored: Any) -> str:
    name = type(fits[0].value).__name__
    rest = "..." if type(stored) is dict else f'"{VALUE}": ...'
    remedy = (
        f'send an instance of its class, or name the class in JSON, as in {{"{CLASS}": "{name}", {rest}}}'
    )
    if len({type(it.value).__name__ for it in fits}) == 1:
        remedy = "give the classes different names, and send instances of them"
    return f"could be {' or '.join(name_of(it.kind) for it in fits)}: {remedy}"


def _has_shape(content: Any, kind: Any) -> bool:
    if type(content) is dict and is_model(kind):
        return content.keys() == {field.alias or name for name, field in kind.model_fields.items()}
    if type(content) is dict and dataclasses.is_dataclass(kind):
        return content.keys() == {field.name for field in dataclasses.fields(kind)}
    return type(content) is kind
