"""The records of the `once` calls in a superstep, and how a person settles a call that is in doubt.

This is a stored format. The entry `o/SUPERSTEP/CALL/COUNT` of a thread is a list of the fields of `Record`.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from hashlib import sha256
from typing import Any, NamedTuple

from .._durable import maps, values
from .._durable.attempts import current_step
from .._durable.errors import Fatal, described
from .._durable.flow import Flow
from . import _checkpoint_store as store
from ._calls import InDoubt
from ._checkpointer import key_of, map_of
from ._graph_values import GraphValues

# The states of a record. A person has said that a call has had no effect (VOID), or that the calls with other
# arguments are not repeats of it (APART).
BEGUN, DONE, REFUSED, VOID, APART = "begun", "done", "refused", "void", "apart"
NO_OUTCOME = "its attempt has ended before its result was stored"
OTHER_ARGUMENTS = "it has succeeded, but its node has run again and now calls it with other arguments"

#: The `once` functions of this process by their origins, for the types of their results.
functions: dict[str, Callable[..., Any]] = {}


class Record(NamedTuple):
    name: str
    #: See `origin_of`.
    origin: str
    #: The namespace of the task that has made the call.
    namespace: str
    #: That of the innermost task around it whose id is the same when the graph comes here again.
    scope: str
    #: The id of the tool call, if that is the same too.
    call_id: str
    #: The key of the `once` call that has made this call, if any.
    within: str
    #: A hash of the arguments. An empty one matches any.
    digest: str
    #: Tells this claim from that of another attempt.
    token: str = ""
    state: str = BEGUN
    #: Why it is in doubt or was refused, or else its result as `Records.stored` returns it.
    outcome: Any = NO_OUTCOME
    #: What `current_step().key` was in the call. Release 0.4.0 has not recorded it.
    sent_key: str = ""

    def may_be(self, call: Record) -> bool:
        """Whether a call may repeat this call, whatever its arguments are."""
        is_near = self.namespace.startswith(call.scope) or call.namespace.startswith(self.scope)
        is_other = self.call_id and call.call_id and self.call_id != call.call_id
        is_alike = self.name == call.name and self.within == call.within
        return is_alike and self.state != VOID and is_near and not is_other


class Doubt(NamedTuple):
    key: str
    name: str
    origin: str
    reason: str
    sent_key: str = ""


class Records:
    def __init__(self, thread: str, superstep: int, codec: GraphValues) -> None:
        self.map, self.prefix, self.codec = map_of(thread), key_of("o", superstep, ""), codec
        self.known: dict[str, Record] = {}

    async def load(self) -> Doubt | None:
        """Reads the records, and returns the first that is in doubt."""
        entries = await store.perform(store.under(self.map, self.prefix))
        self.known = {key: Record(*values.unpacked(it)) for key, it in entries.items()}
        return next(
            (self.doubt(key, it.outcome) for key, it in self.known.items() if it.state == BEGUN), None
        )

    def doubt(self, key: str, reason: str) -> Doubt:
        record = self.known[key]
        return Doubt(key, record.name, record.origin, reason, record.sent_key)

    def sent_key(self) -> str | None:
        """The key that the calls of this superstep have had so far."""
        return next((it.sent_key for it in self.known.values() if it.sent_key), None)

    def add(self, call: Record) -> str:
        """Returns the key of a new record. Another attempt that made the same call would get the same."""
        slot = f"{self.prefix}{sha256(values.packed(list(call))).hexdigest()[:32]}/"
        key = f"{slot}{sum(it.startswith(slot) for it in self.known):06}"
        self.known[key] = call._replace(token=secrets.token_hex(8), sent_key=current_step().key)
        return key

    def claim(self, key: str) -> store.Plan[bool]:
        """Stores a new record. Returns false if another attempt was quicker."""
        entry = values.packed(list(self.known[key]))
        yield from store.write(self.map, {}, {key: entry})
        return (yield from store.read(self.map, [key])).get(key) == entry

    def change(self, key: str, state: str, outcome: Any) -> store.Plan[None]:
        self.known[key] = self.known[key]._replace(state=state, outcome=outcome)
        if maps.in_test and state == DONE:
            maps.in_test.results[key] = outcome
        return store.write(self.map, {key: values.packed(list(self.known[key]))}, {})

    def stored(self, result: Any) -> list[Any]:
        # A tool with an artifact has to return a tuple, even if the artifact cannot be kept whole.
        return [*self.codec.encode(result, "the result of a `once` function"), type(result) is tuple]

    def result_of(self, key: str) -> Any:
        if (record := self.known[key]).state == REFUSED:
            raise Fatal(record.outcome)
        *typed, is_tuple = record.outcome
        result = self.codec.decode(typed)
        return tuple(result) if is_tuple else result

    async def settle(self, flow: Flow, doubt: Doubt) -> None:
        """Leaves the workflow stuck at a step that is named after the function, and records the verdict."""

        def convert(value: Any) -> list[Any]:
            function = functions.get(doubt.origin)
            kind = values.annotation_of(function, "return") if function else Any
            try:
                return self.stored(values.decode_sent(values.packed(value), kind, is_new=True))
            except Exception as error:
                raise InDoubt(described(error)) from error

        if maps.in_test and doubt.reason != NO_OUTCOME:
            flow._get_stuck(
                f"a call of {doubt.name!r} is in doubt: {doubt.reason}", "an operator would have to settle it"
            )
        asking = flow.options(name=doubt.name, once=True)._settled_by(convert)
        # Records of release 0.4.0 lack the key.
        asking = asking._asking_about(doubt.sent_key or "of the step `graph` that made the call")
        outcome = await asking.step(_ask, doubt.reason)
        await flow.options(name="settle graph").step(self._record, doubt, outcome)

    async def _record(self, doubt: Doubt, outcome: list[Any]) -> None:
        await self.load()
        if (record := self.known.get(doubt.key)) is None:
            raise Fatal("the thread of the graph was deleted, or belongs to another run")
        # A crash test settles a call with what has really happened.
        outcome = maps.in_test.results.get(doubt.key, []) if maps.in_test else outcome
        state = DONE if outcome else VOID
        if doubt.reason == OTHER_ARGUMENTS and outcome:
            self.known[doubt.key] = record._replace(digest="")
        elif doubt.reason == OTHER_ARGUMENTS:
            state, outcome = APART, record.outcome
        await store.perform(self.change(doubt.key, state, outcome))


def origin_of(function: Callable[..., Any]) -> str:
    return f"{function.__module__}.{function.__qualname__}"


async def _ask(reason: str) -> list[Any]:
    """Only `mobula flows settle --again` starts a second attempt, whose empty result says so."""
    if current_step().attempt == 1:
        raise InDoubt(reason)
    return []
