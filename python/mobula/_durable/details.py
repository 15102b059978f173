"""What a value holds besides its plain form. It is stored beside the name of the value's class.

This is a stored format. The details of a value are a map that may have these entries:

- "zone": the key of a `ZoneInfo`, and "zone_name": the name that a fixed offset was given.
- "fold": 1 for the second of two equal local times.
- "maxlen": the bound of a deque.
- "unset": the stored keys of the fields of a model that were not set.
- "attributes": the attributes of a record that are no fields, which `attributes.py` writes and reads.
- "is_variant": true for a dataclass that has the fields of its base, and may be declared as that.
- "replaced": for each unknown field that may have been renamed, a field that got its default instead.
- "waived": the checks that a record no longer has to pass, which `waivers.py` describes.
"""

from __future__ import annotations

import sys
from collections import deque
from datetime import datetime, time, timezone
from typing import Any

from .classes import is_model, is_record, keys_of, past_of
from .waivers import waived_for

Details = dict[str, Any]


def details_of(value: Any) -> Details:
    """Leaves out the attributes, since only reading the value back tells which of them would be lost."""
    kind: Any = type(value)
    details: Details = {}
    if isinstance(value, (datetime, time)):
        details = {**_zone_details(value.tzinfo), "fold": value.fold}
    elif kind is deque and value.maxlen is not None:
        return {"maxlen": value.maxlen}
    elif is_record(kind):
        details = {"unset": unset_keys(value), "waived": waived_for(value)}
    return details and {name: it for name, it in details.items() if it}


def with_details(value: Any, details: Details, doubts: list[str]) -> Any:
    """Returns the value with those details that fit its class. A record is changed in place."""
    kind: Any = type(value)
    if kind is datetime or kind is time:
        return _in_zone(value.replace(fold=details.get("fold", 0)), details, doubts)
    if kind is deque and "maxlen" in details:
        return deque(value, details["maxlen"])
    if "unset" in details and is_model(kind):
        unset = {past_of(kind).renamed.get(key, key) for key in details["unset"]}
        value.model_fields_set.difference_update(name for name, key in keys_of(kind).items() if key in unset)
    return value


def unset_keys(record: Any) -> list[str]:
    """The stored keys of the fields that a model has not been given."""
    kind: Any = type(record)
    if not is_model(kind):
        return []
    given = record.model_fields_set
    return sorted([key for name, key in keys_of(kind).items() if name not in given])


def _zone_details(zone: Any) -> Details:
    if zone is None or zone is timezone.utc:
        return {}
    # A program that has a zone with a key has imported its module.
    if type(zone) is getattr(sys.modules.get("zoneinfo"), "ZoneInfo", None):
        return {"zone": zone.key}
    has_name = type(zone) is timezone and len(zone.__reduce__()[1]) > 1
    return {"zone_name": zone.tzname(None)} if has_name else {}


def _in_zone(value: Any, details: Details, doubts: list[str]) -> Any:
    offset = value.utcoffset()
    if "zone_name" in details and offset is not None:
        return value.replace(tzinfo=timezone(offset, details["zone_name"]))
    if "zone" not in details:
        return value
    from zoneinfo import ZoneInfo

    try:
        zone = ZoneInfo(details["zone"])
    except (KeyError, OSError, ValueError):
        doubts.append(f"has only the offset of {details['zone']}, which is unknown here: install tzdata")
        return value
    local = value.replace(tzinfo=zone)
    # If the rules of the zone have changed, the value stays the moment that every other reader sees.
    has_moved = type(value) is datetime and offset is not None and local.utcoffset() != offset
    return value.astimezone(zone) if has_moved else local
