"""Calls to a keyed actor that take effect once. They have the form and the errors of calls to entities."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from inspect import Parameter
from typing import Any

from .._durable.errors import EntityError, EntityFailed, described
from .._durable.fingerprints import digest
from .._durable.limits import checked_name
from .._runtime.errors import MobulaError, SerializationError
from .._runtime.frames import Notice
from .._runtime.objects import ObjectRef, get
from .._runtime.signatures import Signature

TIMEOUT_S = 30


def identify(
    key: str, method: str, signature: Signature, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> list[str]:
    """Returns the idempotency key, and what a repeat must have in common with the first call."""
    if not checked_name(key, "an idempotency key"):
        raise ValueError("an idempotency key cannot be empty")
    # It makes no difference whether an argument is given by position or by name.
    positional = [it for it in signature.parameters or () if it[1] <= Parameter.POSITIONAL_OR_KEYWORD]
    names = [name if kind == Parameter.POSITIONAL_OR_KEYWORD else f"{name}/" for name, kind, _ in positional]
    call = method, args[len(names) :], {**dict(zip(names, args)), **kwargs}
    found = digest(call, lambda it: pickle.dumps(it, 5).hex())
    if found is None:
        raise SerializationError(
            f"the arguments of {signature.name} cannot be compared with those of a repeat: pass values "
            "such as dataclasses, and no references"
        )
    return [key, f"{found:x}"]


def wait(call: ObjectRef[Any]) -> Any:
    with _errors_of_entities(call):
        return get(call, timeout=TIMEOUT_S)


async def wait_async(call: ObjectRef[Any]) -> Any:
    with _errors_of_entities(call):
        return await asyncio.wait_for(call, TIMEOUT_S)


@contextmanager
def _errors_of_entities(call: ObjectRef[Any]) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        outcome = call._handle.outcome
        if outcome is not None and outcome[0] == Notice.RAISED:
            raise EntityFailed(described(error)) from error
        if isinstance(error, (MobulaError, asyncio.TimeoutError)):
            raise EntityError(str(error) or f"{call._name} did not finish within {TIMEOUT_S} s") from None
        raise
