"""One reading of a stored value: how strict it is, and what it has found on the way."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, NamedTuple, get_origin

from .attributes import restore_attributes
from .classes import class_beside, is_record, keys_of, names_of, past_of
from .details import Details, with_details
from .names import NO_DETAILS, Named, as_named, named_parts
from .origins import note_stored
from .shapes import may_hold
from .waivers import Waiver, failures_of, waive_for


class Mismatch(Exception):
    """A stored value does not fit its annotation. The value is left out, since it may be secret."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(f"{path.lstrip('.') or 'it'} {problem}")
        self.problem, self.path = problem, path

    def within(self, path: str) -> Mismatch:
        return type(self)(self.problem, path + self.path)


class Doubt(Mismatch):
    """A value fits, but could come back as something else. Trying another member of a union is no remedy."""


class Rules(NamedTuple):
    #: Whether its writer has named every class, so that a part without a name is a plain value.
    has_names: bool = False
    #: Whether anybody may have written it. Fields may then be left out, and a union may be ambiguous.
    is_sent: bool = False
    #: Whether nothing has acted on it yet, so that it can still be refused for being ambiguous.
    is_new: bool = False
    #: Whether a field that seems to be renamed is only worth a warning.
    is_lenient: bool = False
    #: Whether it has passed the checks of its classes before, so that they can no longer refuse it.
    is_accepted: bool = False


class Record(NamedTuple):
    """An object that has been read, and the stored fields that its class does not have."""

    value: Any
    unknown: dict[Any, Any]
    #: What is stored about those fields: the entries "unset" and "replaced" of `details.py`.
    details: Details = NO_DETAILS
    #: Whether a stream has stored them with a table of classes, which it leaves out where it can.
    has_table: bool = False


class Reading:
    __slots__ = ("doubts", "has_waived", "is_exact", "losses", "members", "needs_names", "records", "rules")

    def __init__(self, rules: Rules, is_exact: bool = False) -> None:
        self.rules = rules
        #: Whether each value must have been stored as the class that reads it. Unions try this first.
        self.is_exact = is_exact
        #: The names that an exact reading has matched.
        self.members: list[Named] = []
        self.records: list[Record] = []
        #: What the rules let pass, although it may be wrong.
        self.doubts: list[str] = []
        #: The keys that dicts lose as they become records.
        self.losses: list[Mismatch] = []
        #: Whether the value would be read differently without its names.
        self.needs_names = False
        #: Whether a record has been built despite one of its checks.
        self.has_waived = False

    def adopt(self, trial: Reading) -> None:
        """Takes over what the reading of one member of a union has found."""
        self.members += trial.members
        self.records += trial.records
        self.doubts += trial.doubts
        self.losses += trial.losses
        self.needs_names |= trial.needs_names
        self.has_waived |= trial.has_waived

    def content(self, stored: Any, kind: type) -> Any:
        """Returns a value without its name. Raises `Mismatch` if that rules out this class."""
        named = stored if type(stored) is Named else None
        if type(stored) is dict and not (self.is_exact and self.rules.has_names):
            named = as_named(stored)
        if named is None:
            if self.is_exact and self.rules.has_names and type(stored) is not kind:
                raise Mismatch(f"is no {kind.__name__}")
            return stored
        if named.name not in names_of(kind):
            self.check_other_name(named, kind)
        elif self.is_exact:
            self.members.append(named)
        return named.content

    def restored(self, value: Any, stored: Any) -> Any:
        """Returns a value that was read from its plain form, with the details that are stored beside that."""
        if type(stored) is not Named or not stored.details:
            return value
        kind: Any = type(value)
        self.needs_names = True
        if "attributes" in stored.details and stored.name in names_of(kind):
            note_stored(value, stored.details["attributes"])
            restore_attributes(value, stored.details["attributes"], self.doubts)
        return with_details(value, stored.details, self.doubts)

    def waiver(self, stored: Any) -> Waiver | None:
        """Says which checks this record need not pass. None if it has to pass all."""
        if self.rules.is_accepted:
            return Waiver(None)
        # Only the process that has read a record knows how it has failed.
        found = (failures_of(it.first_origin()) or it.details.get("waived", ()) for it in named_parts(stored))
        checks = {check for it in found for check in it}
        return Waiver(checks) if checks else None

    def constructed(self, kind: Any, arguments: dict[str, Any], stored: Any) -> Any:
        """Calls a dataclass, and raises what that raises unless its checks are waived."""
        try:
            return kind(**arguments)
        except Exception:
            waiver = self.waiver(stored)
            if waiver is None or (made := waiver.dataclass(kind, arguments)) is None:
                raise
        self.has_waived = True
        waive_for(made, waiver.used)
        return made

    def check_other_name(self, named: Named, kind: type) -> None:
        """Raises `Mismatch` unless a value that was stored as another class may be read as this class."""
        if self.is_exact or named.is_member:
            raise other_class(named.name, kind.__name__)
        if is_record(kind) and type(named.content) is dict:
            # A sender cannot know whether its class is a member of a union.
            other = class_beside(kind, named.name) if self.rules.is_sent else None
            if other is not None and kind not in other.__mro__ and other not in kind.__mro__:
                raise other_class(named.name, kind.__name__)
            remedy = f'if they are the same, give it `__former_names__ = ("{named.name}",)`'
            remedy = remedy if other is None else "declare a union of the classes"
            verb = "sent" if self.rules.is_sent else "stored"
            self.doubts.append(f"was {verb} as {named.name}, and is read as {kind.__name__}: {remedy}")

    def note_dict(self, named: Named, members: Collection[Any]) -> None:
        """Notes a value that a union reads as a dict, although it has the fields of one of its records."""
        if type(named.content) is not dict or named.name in ("OrderedDict", "Counter", "defaultdict"):
            return
        for kind in filter(is_record, (get_origin(it) or it for it in members)):
            if (keys := set(keys_of(kind).values())) and keys <= named.content.keys():
                remedy = f'if {kind.__name__} is its new name, give it `__former_names__ = ("{named.name}",)`'
                self.doubts.append(f"was of type {named.name}, and is read as a dict: {remedy}")

    def note_fields(self, record: Any, stored: Any, content: dict[Any, Any], fields: dict[str, Any]) -> None:
        """Like `note`, for a dataclass with these `fields` that was read from this `content`."""
        if content.keys() == fields.keys():
            self.records.append(Record(record, {}))
        else:
            unknown = {key: it for key, it in content.items() if key not in fields}
            self.note(record, stored, unknown, [name for name in fields if name not in content])

    def note(self, record: Any, stored: Any, unknown: dict[Any, Any], missing: Collection[str]) -> None:
        """Notes a record that has been read. Raises `Doubt` if one of its fields seems to be renamed."""
        if not unknown:
            return self.records.append(Record(record, unknown))
        kind: Any = type(record)
        details = stored.details if type(stored) is Named else NO_DETAILS
        # An entity stores the default with its next change, which must not end the warning.
        earlier = [(old, new) for old, new in details.get("replaced", {}).items() if old in unknown]
        replaced = [*earlier, *((old, new) for new in missing for old in unknown)]
        unset = [key for key in details.get("unset", ()) if key in unknown]
        self.records.append(Record(record, unknown, {"unset": unset, "replaced": dict(replaced)}))
        is_instance = type(stored) is Named and stored.name in names_of(kind)
        for old in unknown.keys() & past_of(kind).renamed.keys():
            self.doubts.append(_stored_twice(kind, old))
        undeclared = [(old, new) for old, new in replaced if old not in past_of(kind).renamed]
        if pairs := [(old, new) for new in missing for old, it in unknown.items() if may_hold(kind, new, it)]:
            problem = renaming(kind.__name__, pairs)
            if (is_instance or not self.rules.is_sent) and not self.rules.is_lenient:
                raise Doubt(problem)
            self.doubts.append(problem)
        elif undeclared and (is_instance or not self.rules.is_sent):
            self.doubts.append(renaming(kind.__name__, undeclared))
        elif is_instance and self.rules.is_sent:
            remedy = "deploy the code that has it, or list it in `__retired_fields__`"
            self.doubts.append(f"has `{next(iter(unknown))}`, which {kind.__name__} does not know: {remedy}")
        if not is_instance:
            keys = ", ".join(f"`{it}`" for it in unknown)
            self.losses.append(Mismatch(f"has {keys}, which {kind.__name__} does not know and leaves out"))

    def as_set(self, kind: type, items: list[Any]) -> Any:
        """Raises `Doubt` if items would become one because they differ only in unknown fields."""
        made = kind(items)
        if len(made) < len(items) and (names := [name for it in self.records for name in it.unknown]):
            remedy = "declare the field, or list it in `__retired_fields__`"
            raise Doubt(f"has items that are equal without a stored field such as `{names[-1]}`: {remedy}")
        return made

    def doubt(self, problem: str) -> None:
        """Refuses an ambiguous value, unless a workflow has already acted on it."""
        if self.rules.is_new:
            raise Doubt(problem)
        self.doubts.append(problem)


Reader = Callable[[Any, Reading], Any]


def read_at(path: str, reader: Reader, stored: Any, reading: Reading) -> Any:
    try:
        return reader(stored, reading)
    except Mismatch as error:
        raise error.within(path) from None


def other_class(name: str, declared: str) -> Mismatch:
    remedy = f'declare that class here, or if it is renamed, give it `__former_names__ = ("{name}",)`'
    return Mismatch(f"is of type {name}, and would come back as {declared}: {remedy}")


def _stored_twice(kind: type, old: str) -> str:
    new = past_of(kind).renamed[old]
    remedy = f"declare both fields to merge them, or list `{old}` in `__retired_fields__`"
    return f"has both `{old}` and its new name `{new}`, and {kind.__name__} reads only the latter: {remedy}"


def renaming(name: str, pairs: list[tuple[Any, str]]) -> str:
    """Each pair is a stored field and a field that may be its new name."""
    old, new = pairs[0]
    has, lacks = (", ".join(f"`{it}`" for it in dict.fromkeys(fields)) for fields in zip(*pairs))
    return (
        f"has {has}, which {name} does not know, and lacks {lacks}, which would get a default: "
        f'give {name} `__renamed_fields__ = {{"{old}": "{new}"}}` if the field is renamed, '
        f'or `__retired_fields__ = ("{old}",)` if it is gone'
    )
