"""The names of classes, which are stored beside a value so that the members of a union stay themselves.

This is a stored format. In MessagePack the names follow the value as a second one, which every reader that
does not know them ignores. It is a map that may have these entries:

- "classes" and "members": for each name, the places of its values. A member belongs to a union.
- "maxlen": the place and the bound of each deque that has one.
- "details": pairs of the other details, which `details.py` describes, and the places of their values.
- "derived": the checksums of derived attributes, which `origins.py` describes.

Places number the values in the order in which they are written, keys included, and a name takes a number of
its own before its value. Each place in a list of places is given as its distance from the place before.

In JSON that is sent to a workflow, a name is the key `__class__` of an object. Any other value is
wrapped, under the key `__value__`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from itertools import accumulate, count
from typing import TYPE_CHECKING, Any

from .classes import SCALARS, fields_of, has_fields_of_base, is_root_model, keys_of, stored_name
from .details import Details, details_of

if TYPE_CHECKING:
    from .kept import Kept

CLASS, VALUE = "__class__", "__value__"
#: Stands for the class of a value that a model with `extra="allow"` holds outside its fields.
EXTRA = "(extra)"
COLLECTIONS = (list, tuple, deque, set, frozenset)
NO_DETAILS: Details = {}


class Named:
    """A part of a stored value, with the name of its class."""

    __slots__ = ("content", "details", "is_member", "name", "origin", "source")

    def __init__(
        self,
        name: str,
        content: Any,
        is_member: bool = False,
        details: Details | None = None,
        origin: int = 0,
    ) -> None:
        self.name, self.content = name, content
        #: Several parts may share them, so they are replaced and never changed.
        self.details = details or NO_DETAILS
        #: The id of the object that is being written.
        self.origin = origin
        #: Whether it has to be read as a class of this name. Otherwise the name only helps to choose one.
        self.is_member = is_member
        self.source: Named | None = None

    def holding(self, content: Any) -> Named:
        """Returns a copy with other content."""
        copy = Named(self.name, content, self.is_member, self.details)
        copy.source = self
        return copy

    def first_origin(self) -> int:
        """Like `origin`, also for a copy."""
        return self.origin if self.source is None else self.source.first_origin()

    def mark_as_member(self) -> None:
        self.is_member = True
        if self.source is not None:
            self.source.mark_as_member()


def with_names(value: Any, plain: Any, kept: Kept | None = None) -> Any:
    """Adds the names of classes, the details and the fields that are `kept` to the plain form of a value."""
    kind = type(value)
    if kind in SCALARS:
        return plain
    content = _with_named_parts(value, plain, kept)
    if kept is not None and type(content) is dict:
        kept.add_to(content, value)
    if kind is list or kind is dict:
        return content
    details = details_of(value) if kept is None else kept.with_details(details_of(value), value)
    return Named(stored_name(kind), content, False, details, id(value))


def named_parts(stored: Any) -> Iterator[Named]:
    """Yields the parts that have a name, at any depth."""
    pending = [stored]
    while pending:
        part = pending.pop()
        if type(part) is Named:
            yield part
            pending.append(part.content)
        elif type(part) is dict:
            pending += *part, *part.values()
        elif _has_parts(part):
            pending += part


def add_attributes(stored: Any, attributes: Mapping[int, dict[str, str]]) -> None:
    """Adds stored attributes, given by the ids of their records, to the result of `with_names`."""
    for part in named_parts(stored) if attributes else ():
        if part.origin in attributes:
            part.details = {**part.details, "attributes": attributes[part.origin]}


def objects_in(value: Any) -> Iterator[Any]:
    """Yields the records and the dicts in a value."""
    parts = fields_of(value)
    if parts is not None or isinstance(value, Mapping):
        yield value
        value = list((value if parts is None else parts).values())
    if isinstance(value, COLLECTIONS):
        for it in value:
            if type(it) not in SCALARS:
                yield from objects_in(it)


def mark_variants(stored: Any, value: Any) -> None:
    """Lets each subclass in the result of `with_names` keep its class if the receiver declares its base."""
    variants = {id(it) for it in objects_in(value) if has_fields_of_base(it.__class__)}
    for part in named_parts(stored) if variants else ():
        if part.origin in variants:
            part.details = {**part.details, "is_variant": True}


def drop_details(stored: Any) -> None:
    """Leaves only the bounds of deques and the waived checks, without which a value would not work."""
    for part in named_parts(stored):
        part.details = {key: it for key, it in part.details.items() if key in ("maxlen", "waived")}


def bare(stored: Any) -> Any:
    """Returns a stored value without its names."""
    kind = type(stored)
    if kind is Named:
        return bare(stored.content)
    if kind is dict:
        return {bare(key): bare(it) for key, it in stored.items()}
    return kind(map(bare, stored)) if _has_parts(stored) else stored


def identity_of(stored: Any) -> Any:
    """Returns a plain form that equal values share: without details, and with dicts and sets in order.

    It has the name of a class only where the annotation leaves a choice. Hashes of it are stored.
    """
    if type(stored) is dict:
        return {"": sorted(map(identity_of, stored.items()), key=repr)}
    if type(stored) is not Named:
        return list(map(identity_of, stored)) if _has_parts(stored) else stored
    is_ordered = stored.name == "OrderedDict" and type(stored.content) is dict
    form = identity_of(list(stored.content.items()) if is_ordered else stored.content)
    if stored.name in ("set", "frozenset") and type(form) in (list, tuple):
        form = sorted(form, key=repr)
    return {stored.name: form} if stored.is_member or "is_variant" in stored.details else form


def has_names(stored: Any) -> bool:
    if type(stored) is dict:
        return any(map(has_names, stored.items()))
    return type(stored) is Named or (_has_parts(stored) and any(map(has_names, stored)))


def as_named(stored: Any) -> Named | None:
    """Returns the name that a value has, whether it came in MessagePack or in JSON."""
    if type(stored) is not dict or type(stored.get(CLASS)) is not str:
        return stored if type(stored) is Named else None
    fields = {key: it for key, it in stored.items() if key != CLASS}
    return Named(stored[CLASS], fields[VALUE] if fields.keys() == {VALUE} else fields, is_member=True)


def table_of(stored: Any) -> dict[str, Any]:
    """Returns what follows the value in MessagePack."""
    table: dict[str, Any] = {}
    pending, place = [stored], 0
    latest: dict[Any, int] = {}
    detailed: dict[str, tuple[Details, list[int]]] = {}
    while pending:
        part = pending.pop()
        if type(part) in SCALARS:
            pass
        elif type(part) is Named:
            entry = "members" if part.is_member else "classes"
            table.setdefault(entry, {}).setdefault(part.name, []).append(
                place - latest.get((entry, part.name), 0)
            )
            latest[entry, part.name] = place
            if "maxlen" in part.details:
                table.setdefault("maxlen", []).append([place, part.details["maxlen"]])
            elif part.details:
                text = repr(part.details)
                detailed.setdefault(text, (part.details, []))[1].append(place - latest.get(text, 0))
                latest[text] = place
            pending.append(part.content)
        elif type(part) is dict:
            for key, it in reversed(part.items()):
                pending += it, key
        elif _has_parts(part):
            pending += reversed(part)
        elif type(part) in (list, tuple):
            place += len(part)
        place += 1
    if detailed:
        table["details"] = [list(it) for it in detailed.values()]
    return table


def with_table(plain: Any, table: dict[str, Any]) -> Any:
    """Puts the names of `table_of` back into their value."""
    names = {
        place: (name, entry == "members")
        for entry in ("classes", "members")
        for name, distances in table.get(entry, {}).items()
        for place in accumulate(distances)
    }
    details = {place: it for it, distances in table.get("details", ()) for place in accumulate(distances)}
    details.update({place: {"maxlen": bound} for place, bound in table.get("maxlen", ())})
    places = count()

    def named(part: Any) -> Any:
        if (place := next(places)) in names:
            name, is_member = names[place]
            return Named(name, named(part), is_member, details.get(place))
        if type(part) is dict:
            return {named(key): named(it) for key, it in part.items()}
        return type(part)(map(named, part)) if type(part) in (list, tuple) else part

    return named(plain) if names else plain


def _has_parts(stored: Any) -> bool:
    """Whether it is a list, or a tuple as keys are, with more than scalars in it."""
    return type(stored) in (list, tuple) and not SCALARS.issuperset(map(type, stored))


def _with_named_parts(value: Any, plain: Any, kept: Kept | None) -> Any:
    """A part to which the serializer of a model has given another shape stays without names."""
    if (fields := fields_of(value)) is not None:
        return _with_named_fields(value, fields, plain, kept)
    if isinstance(value, COLLECTIONS) and type(plain) in (list, tuple) and len(value) == len(plain):
        if not SCALARS.issuperset(map(type, value)):
            return type(plain)([with_names(it, form, kept) for it, form in zip(value, plain)])
    elif type(plain) is dict and isinstance(value, Mapping) and len(value) == len(plain):
        pairs = zip(value.items(), plain.items())
        return {
            with_names(key, key_form): with_names(it, form, kept) for (key, it), (key_form, form) in pairs
        }
    return plain


def _with_named_fields(value: Any, fields: dict[str, Any], plain: Any, kept: Kept | None) -> Any:
    kind: Any = type(value)
    if is_root_model(kind):
        return with_names(value.root, plain, kept)
    if type(plain) is dict:
        keys = keys_of(kind)
        for name, it in fields.items():
            if type(it) not in SCALARS and (key := keys[name] if keys[name] in plain else name) in plain:
                plain[key] = with_names(it, plain[key], kept)
        for key in plain.keys() & (getattr(value, "__pydantic_extra__", None) or ()):
            plain[key] = Named(EXTRA, plain[key])
    return plain
