"""The values of workflows and entities, as they are stored: MessagePack with the names of fields.

This is a stored format. Nothing is pickled, so Rust and `mobula flows show` can read all of it. The names of
classes and the details follow the value, as `names.py` describes.

Invariants:
- **PV-1** A value comes back from its declared type with all that pickle would see in it. When it goes in, it
  is refused if it would not even be equal, and anything else that it would lose is logged. The exception is
  an attribute that follows the fields or is transient, as `attributes.py` describes.
- **PV-2** A member of a union comes back as its own class, or is refused.
- **PV-3** A state keeps the stored fields that the code does not know, and reading it changes nothing.
- **PV-4** A value is read as it was written, or by a change that its class declares, or the difference is
  reported. Only adding a field with a default, or else removing one, needs no declaration.
- **PV-5** A value that was accepted stays readable, whatever the checks of its classes say later.
"""

from __future__ import annotations

import inspect
import json
import logging
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from copy import copy as shallow_copy
from datetime import datetime, time, timedelta
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import Any, NamedTuple, get_type_hints

from .._process import forms, pack
from .._process.values import Unsendable
from .._runtime.annotations import annotations_of
from .._runtime.errors import SerializationError
from .classes import SCALARS, is_model, name_of
from .classes import fields_of as _fields
from .comparison import RoundTrip, Use
from .errors import described
from .kept import Kept
from .limits import VALUE_BYTES_MAX, checked_name
from .names import (
    COLLECTIONS,
    Named,
    add_attributes,
    drop_details,
    identity_of,
    mark_variants,
    named_parts,
    table_of,
    with_names,
    with_table,
)
from .origins import CHECKSUMS, doubts_about, note_read, pass_origin
from .readers import reader_of
from .reading import Mismatch, Reading, Rules
from .waivers import failures_of, waive_for

# A value on its way in is checked like one that somebody has sent, since it may be a dict for a class.
GOING_IN = Rules(has_names=True, is_sent=True, is_new=True)
STORED_WITH_NAMES = Rules(has_names=True, is_accepted=True)
# The code that has written format 1 had no way to declare what became of a field.
STORED_IN_FORMAT_1 = Rules(is_lenient=True, is_accepted=True)
OUTPUT_WITHOUT_NAMES = Rules(is_lenient=True)

NO_ROOM = Mismatch(
    "is so near the limit of its size that time zones, unset fields and attributes are left out"
)

Warn = Callable[[str], object]


class _Stored(NamedTuple):
    value: Any
    #: Whether the names of classes have followed it.
    has_names: bool
    checksums: dict[str, int]


class _Checked(NamedTuple):
    data: bytes
    names: bytes
    #: Whether the value would be read differently without its names.
    needs_names: bool
    stored: Any
    trips: list[RoundTrip]

    def as_argument(self) -> bytes:
        return self.data + self.names if self.needs_names else self.data

    def checksums(self) -> dict[str, int]:
        return _note_read(self.trips[-1].reading) if self.trips[-1].holders else {}


class Argument(NamedTuple):
    """An argument of a call with an idempotency key."""

    data: bytes
    #: What a repeat must have in common with it.
    identity: bytes
    #: The `data` of earlier releases, which identified a call by that. Release 0.3.0 sent the plain form.
    in_release_5: bytes
    in_release_4: bytes
    plain: bytes


def encode(
    value: Any,
    kind: Any,
    what: str,
    limit: int = VALUE_BYTES_MAX,
    kept: Kept | None = None,
    use: Use = Use.VALUE,
) -> bytes:
    """Raises `SerializationError` unless the value would be equal after it is read as a `kind` (PV-1).

    `what` names the value in that error. `kept` is from the `decode_state` that has returned the value.
    """
    if type(value) in SCALARS and (kind is type(value) or kind is Any or (kind is None and value is None)):
        if type(value) is not int or value.bit_length() <= 63:
            return _encoded(value, what, limit)
    if kind is float and type(value) is int and value.bit_length() <= 53:
        return packed(float(value))
    checked = _checked(value, kind, what, limit, kept, use=use)
    if not checked.needs_names and len(checked.data) + len(checked.names) > limit:
        return checked.data
    return _joined(checked.data, checked.names, checked.checksums(), limit, what)


def encode_argument(value: Any, kind: Any, what: str) -> bytes:
    """Like `encode`, but adds names and details only where the value needs them.

    Release 0.5.0 identifies a call with an idempotency key by these bytes, so they must not vary needlessly.
    """
    checked = _checked(value, kind, what, VALUE_BYTES_MAX, None, use=Use.SENT)
    return _within(VALUE_BYTES_MAX, checked.as_argument(), what)


def encode_identified(value: Any, kind: Any, what: str) -> Argument:
    """Like `encode_argument`, for a call with an idempotency key."""
    check = partial(_checked, value, kind, what, VALUE_BYTES_MAX, None, use=Use.SENT)
    checked = check()
    data = in_release_5 = in_release_4 = _within(VALUE_BYTES_MAX, checked.as_argument(), what)
    # A value that an earlier release refused has no hash there.
    with suppress(SerializationError):
        if checked.trips[0].holders:
            in_release_5 = check(report=_ignore, use=Use.RELEASE_5).as_argument()
        if checked.needs_names:
            in_release_4 = check(has_room=False).as_argument()
    return Argument(data, packed(identity_of(checked.stored)), in_release_5, in_release_4, checked.data)


def encode_untyped(value: Any, what: str) -> bytes:
    """Like `encode`, for a value whose type only its receiver states."""
    if _fields(value) is not None:
        return encode(value, type(value), what, use=Use.UNTYPED)
    data = _encoded(value, what)
    attributes: dict[int, dict[str, str]] = {}
    sums: Counter[str] = Counter()
    for checked in _checked_parts(value, what):
        attributes.update(checked.trips[0].attributes)
        sums.update(checked.checksums())
    stored = with_names(value, unpacked(data))
    add_attributes(stored, attributes)
    mark_variants(stored, value)
    # Even an empty table tells the receiver something: that every part is a plain value.
    names = packed(table := table_of(stored))
    if "details" in table and len(data) + len(names) > VALUE_BYTES_MAX:
        drop_details(stored)
        names = packed(table_of(stored))
        report_losses(what, [NO_ROOM])
    return _joined(data, names, {key: it % CHECKSUMS for key, it in sums.items()}, VALUE_BYTES_MAX, what)


def encode_whole(value: Any, kind: Any) -> bytes:
    """Encodes an attribute, without attributes of its own. Raises unless it would lose nothing."""
    data = _encoded(value, "it")
    stored = with_names(value, unpacked(data))
    trip = RoundTrip(value, stored, reader_of(kind), GOING_IN, may_add=False)
    if trip.losses:
        raise trip.losses[0]
    return data + packed(table_of(stored))


def encode_on_trial(value: Any, kind: Any, limit: int) -> bytes:
    """Like `encode`, but logs no loss, for a caller that compares the result itself and has other forms."""
    checked = _checked(value, kind, "it", limit, None, report=_ignore, use=Use.TRIAL)
    return _joined(checked.data, checked.names, checked.checksums(), limit, "it")


def encode_signal(name: str, value: Any) -> bytes:
    """Also checks the name."""
    return encode_untyped(value, f"the signal {checked_name(name, 'the name of a signal')!r}")


def packed(message: Any) -> bytes:
    """Encodes plain values for the node, without checks and without a limit."""
    out = bytearray()
    _write(message, out)
    return bytes(out)


def unpacked(data: bytes) -> Any:
    """Returns the plain value, without the names of its classes."""
    return _read(data, 0)[0]


def decode(data: bytes, kind: Any, warn: Warn | None = None, *, is_output: bool = False) -> Any:
    """Reads what `encode` has written. Raises `Mismatch` if the value is no `kind`.

    `warn`, or else the log, is told about fields that may have been renamed (PV-4). A value that `is_output`
    of a workflow has to pass the checks of its classes unless it has names, since Rust may have written it.
    """
    plain, end = _read(data, 0)
    if kind is Any or (type(plain) is kind and kind in SCALARS and end == len(data)):
        return plain
    stored = _with_names(plain, data[end:])
    without_names = OUTPUT_WITHOUT_NAMES if is_output else STORED_IN_FORMAT_1
    return _read_stored(stored, kind, Reading(STORED_WITH_NAMES if stored.has_names else without_names), warn)


def decode_argument(data: bytes, kind: Any, warn: Warn | None = None) -> Any:
    """Reads what `encode_argument` has written, where a lack of names is no sign of format 1 (PV-4)."""
    if kind is Any:
        return unpacked(data)
    stored = _stored(data)
    return _read_stored(stored, kind, Reading(Rules(stored.has_names, is_accepted=True)), warn)


def decode_sent(
    data: bytes, kind: Any, *, is_new: bool, warn: Warn | None = None, is_output: bool = False
) -> Any:
    """Like `decode`, for a signal, an input or the output of a child, which may come from JSON or from Rust.

    An ambiguous value is refused if it `is_new` (PV-2). A value that a workflow has already acted on is read
    as the first member that fits. `warn` is told about that, and about fields that may have been renamed.
    Only a new value has to pass the checks of its classes (PV-5). `is_output` is as in `decode`.
    """
    return decode_input(data, kind, is_new=is_new, warn=warn, is_output=is_output)[0]


def decode_input(
    data: bytes, kind: Any, *, is_new: bool, warn: Warn | None = None, is_output: bool = False
) -> tuple[Any, Kept | None]:
    """Like `decode_sent`, and also returns what `encode` has to keep if the workflow continues as new."""
    stored = _stored(data)
    is_accepted = stored.has_names if is_output else not is_new
    reading = Reading(Rules(stored.has_names, is_sent=True, is_new=is_new, is_accepted=is_accepted))
    value = _read_stored(stored, kind, reading, warn or _ignore)
    # The further keys of JSON are no fields of another release.
    return value, Kept.of(reading.records) if stored.has_names else None


def decode_state(data: bytes, kind: Any, warn: Warn | None = None) -> tuple[Any, Kept | None]:
    """Like `decode`, and also returns the stored fields that the code does not know, for `encode` (PV-3)."""
    stored = _stored(data)
    reading = Reading(STORED_WITH_NAMES if stored.has_names else STORED_IN_FORMAT_1)
    return _read_stored(stored, kind, reading, warn), Kept.of(reading.records)


def default_state(kind: Any) -> Any:
    """Constructs a state, and notes its attributes as if it had been read."""
    state = kind()
    # Writing the state will report what is wrong with it, unless a method mends that.
    with suppress(Exception):
        trip = _checked(state, kind, "it", VALUE_BYTES_MAX, None, has_room=False).trips[0]
        _note_read(trip.reading)
        for record, rebuilt in trip.holders:
            pass_origin(rebuilt, record)
    return state


def problem_of(error: Exception, kind: Any) -> str:
    """Says why `decode` has failed. A validator of the program may have raised anything."""
    return f"not a valid {name_of(kind)}: {error if isinstance(error, Mismatch) else described(error)}"


def report_losses(what: str, losses: list[Mismatch]) -> None:
    """Logs what a value that is being written will not have when it is read (PV-1)."""
    for loss in losses:
        # The paths of one problem may differ in each value, by keys and positions.
        if not (paths := _reported(what, loss.problem)):
            paths.append(loss.path)
            logging.getLogger("mobula.workflows").warning("%s is not stored whole: %s", what, loss)


def report_doubts(doubts: list[str], warn: Warn | None = None) -> None:
    """Tells `warn`, or else the log, why a value may not have been read as it was written (PV-4)."""
    for doubt in dict.fromkeys(doubts):
        (warn or _log_once)(doubt)


def annotation_of(function: Callable[..., Any], name: str) -> Any:
    """The type of a parameter, or that of the result for "return". `Any` if none is stated."""
    while isinstance(function, partial):
        function = function.func
    if isinstance(function, type):
        return function
    if not inspect.isroutine(function):
        function = type(function).__call__
    annotation = annotations_of(function).get(name, Any)
    if annotation is Any or type(annotation) is type:
        return annotation
    # The other annotations may name what is only imported for type checkers.
    holder: Any = SimpleNamespace(__annotations__={name: annotation})
    try:
        return get_type_hints(holder, getattr(inspect.unwrap(function), "__globals__", {}))[name]
    except (NameError, TypeError) as error:
        remedy = "define or import it at the top of the module"
        raise TypeError(f"a type of `{function.__name__}` is unknown ({error}): {remedy}") from None


def copied_arguments(args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    copies: dict[int, Any] = {}
    return tuple([copied(it, copies) for it in args]), {
        name: copied(it, copies) for name, it in kwargs.items()
    }


def copied(value: Any, copies: dict[int, Any]) -> Any:
    """Copies containers, dataclasses and models, and shares everything else, such as clients."""
    kind = type(value)
    copy: Any
    if kind in SCALARS:
        return value
    if id(value) in copies:
        return copies[id(value)]
    if kind is tuple or (isinstance(value, tuple) and hasattr(kind, "_make")):
        return getattr(kind, "_make", tuple)(copied(it, copies) for it in value)
    if kind is set:
        return set(value)
    if kind in (list, deque):
        copy = copies[id(value)] = value.copy()
        copy.clear()
        copy.extend(copied(it, copies) for it in value)
    elif kind in (dict, defaultdict, Counter, OrderedDict):
        copy = copies[id(value)] = value.copy()
        for key, it in value.items():
            copy[key] = copied(it, copies)
    elif (fields := _fields(value)) is not None:
        copy = copies[id(value)] = shallow_copy(value)
        waive_for(copy, failures_of(id(value)))
        pass_origin(value, copy)
        for name, it in fields.items():
            object.__setattr__(copy, name, copied(it, copies))
    else:
        return value
    return copy


def _read_stored(stored: _Stored, kind: Any, reading: Reading, warn: Warn | None) -> Any:
    value = reader_of(kind)(stored.value, reading)
    if reading.records:
        reading.doubts += doubts_about(stored.checksums, _note_read(reading), reading.has_waived)
    if reading.doubts:
        report_doubts(reading.doubts, warn)
    return value


def _note_read(reading: Reading) -> dict[str, int]:
    return note_read(it.value for it in reading.records)


def _ignore(*_: Any) -> None:
    pass


@lru_cache(maxsize=1024)
def _log_once(doubt: str) -> None:
    """Each key of an entity would repeat it."""
    logging.getLogger("mobula.workflows").warning("a stored value %s", doubt)


@lru_cache(maxsize=1024)
def _reported(what: str, problem: str) -> list[str]:
    """Holds the path with which this problem has been logged, if it has been."""
    return []


def _stored(data: bytes) -> _Stored:
    plain, end = _read(data, 0)
    return _with_names(plain, data[end:])


def _with_names(plain: Any, rest: bytes) -> _Stored:
    table = unpacked(rest) if rest else {}
    return _Stored(with_table(plain, table) if table else plain, bool(rest), table.get("derived", {}))


def _joined(data: bytes, names: bytes, checksums: dict[str, int], limit: int, what: str) -> bytes:
    """Adds the checksums to the names if there is room for them."""
    longer = packed({**unpacked(names), "derived": checksums}) if checksums else names
    return _within(limit, data + (longer if len(data) + len(longer) <= limit else names), what)


def _checked(
    value: Any,
    kind: Any,
    what: str,
    limit: int,
    kept: Kept | None,
    has_room: bool = True,
    report: Callable[[str, list[Mismatch]], None] = report_losses,
    use: Use = Use.VALUE,
) -> _Checked:
    """A value that fits the limit only without its details is stored without them."""
    given = value, kind, what, limit, kept
    trips: list[RoundTrip] = []
    try:
        # The second round stores what the annotation has made of the value. For example, a dict may lack
        # fields of its class, whose defaults must not be drawn again in each replay.
        for _ in range(2):
            data = _encoded(value, what, limit)
            if kept is not None:
                kept.follow(value)
            stored = with_names(value, unpacked(data), kept)
            if not has_room:
                drop_details(stored)
            data = data if kept is None else _encoded(stored, what, limit)
            trips.append(trip := RoundTrip(value, stored, reader_of(kind), GOING_IN, has_room, use))
            if trip.has_same_types:
                break
            _note_read(trip.reading)
            value, kept = trip.rebuilt, kept and kept.after(trip.reading.records)
    except Mismatch as error:
        raise SerializationError(f"{what} cannot be stored as {_type_text(kind)}: {error}") from None
    except SerializationError:
        raise
    except (RecursionError, TypeError) as error:
        raise SerializationError(f"{what} cannot be stored: {error}") from None
    if trip.reading.has_waived:
        for part in named_parts(stored):
            for check in part.details.get("waived", ()):
                _log_once(f"of {part.name} is written despite `{check.strip()}`, which may hide other checks")
    if use is Use.UNTYPED:
        mark_variants(stored, value)
    table = table_of(stored)
    names = packed(table) if table or trip.reading.needs_names else b""
    if has_room and "details" in table and len(data) + len(names) > limit:
        report(what, [NO_ROOM])
        return _checked(*given, has_room=False)
    for it in trips:
        if (it.losses or it.reading.losses) and has_room:
            report(what, it.losses + it.reading.losses)
    return _Checked(data, names, trip.reading.needs_names, stored, trips)


def _checked_parts(value: Any, what: str) -> Iterator[_Checked]:
    """Checks the records and times in a container against their classes, and numbers against their limit."""
    is_wide = type(value) is int and value.bit_length() > 63
    if is_wide or _fields(value) is not None or (type(value) in (datetime, time) and value.tzinfo):
        try:
            reader_of(type(value))
        except TypeError:
            return  # Its annotations cannot be resolved, but the receiver may have a class of its own.
        yield _checked(value, type(value), what, VALUE_BYTES_MAX, None, use=Use.SENT)
    elif isinstance(value, Mapping):
        times = [key for key in value if type(key) in (datetime, time)]
        yield from _checked_parts([*times, *value.values()], what)
    elif isinstance(value, COLLECTIONS):
        for it in value:
            yield from _checked_parts(it, what)


def _encoded(value: Any, what: str, limit: int = VALUE_BYTES_MAX) -> bytes:
    out = bytearray()
    try:
        _write(value, out)
    except (Unsendable, OverflowError, RecursionError, ValueError) as error:
        why = str(error).replace("cannot be sent", "has no stored form")
        raise SerializationError(f"{what} cannot be stored: {why}") from None
    return _within(limit, bytes(out), what)


def _within(limit: int, data: bytes, what: str) -> bytes:
    if len(data) > limit:
        remedy = "store it elsewhere and keep its name"
        raise SerializationError(f"{what} has {len(data)} bytes; the limit is {limit}: {remedy}")
    return data


def _plainer(value: Any) -> Any:
    if type(value) is Named:
        return value.content
    if type(value) is timedelta:
        # Unlike the `Duration` of a message, it may be negative.
        return {"secs": value.days * 86_400 + value.seconds, "nanos": value.microseconds * 1_000}
    if is_model(type(value)):
        # JSON is the form that pydantic promises to read again.
        return json.loads(value.model_dump_json(by_alias=True, round_trip=True))
    return bytes(value) if isinstance(value, (bytearray, memoryview)) else forms.plain(value)


def _type_text(kind: Any) -> str:
    return "a plain value" if kind is Any else name_of(kind)


_write = pack.writer(_plainer)
_read = pack.reader(pack.Extension, lambda values: values)
