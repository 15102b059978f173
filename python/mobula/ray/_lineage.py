"""Gives the items of a generator the lineage of its task.

A node computes again only what a task has returned, and a generator hands out its items before it returns.
So the reference to a large item is the result of a small task, which returns that item without copying it.
When the item is lost, the node runs that task again, and it asks the mailbox for the replacement.

The task of such a generator has two results: its own, and the items that it has repeated, by their positions.
The second one stays on its node, so to ask for it after the death of that node runs the generator again.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, NamedTuple

from .. import api
from .._runtime.driver import current
from .._runtime.frames import Notice
from .._runtime.options import COUNT_MAX
from .._tasks.functions import RETRIES_DEFAULT
from .._tasks.parts import Parts, split
from ._actor_table import OWN_PREFIX
from ._items import Item, Stored, node_of, unpacked
from ._mailbox import own_mailbox
from ._refs import ObjectRef, adopted, has_failed

PLANS_MAX = 1_024


class Lineage(NamedTuple):
    """Where the items of a generator come from."""

    task: ObjectRef[Any]
    retries: int
    key: bytes
    #: A generator with `num_returns="dynamic"` has none.
    mailbox: api.ActorHandle | None = None

    def ref_of(self, index: int, item: Item) -> ObjectRef[Any]:
        """Returns the reference for the reader. It is ready, unless the item has been lost already."""
        ref = self._secured(index, item)
        ref._key = self.task.binary(), index
        return ref

    def _secured(self, index: int, item: Item) -> ObjectRef[Any]:
        session = self.task._handle.session
        if isinstance(item, bytes):
            return unpacked(item, session)
        ref = item.ref if isinstance(item, Stored) else item
        ref._watched().wait()
        if not isinstance(item, Stored) or item.node == node_of(session):
            return ref
        if (outcome := ref._handle.outcome) and outcome[0] == Notice.VALUE:
            return unpacked(outcome[1][0][0], session)
        ref = adopted(_only_part(_locator(item.node, self.retries).remote(self, index, item)))
        ref._name = self.task._name
        if not has_failed(item.ref):
            ref._watched().wait()
        return ref


def _locate(lineage: Lineage, index: int, item: Stored) -> Parts:
    """Does not wait for a replacement, because each lost item would then take a process."""
    ref: api.ObjectRef[Any] = item.ref
    ref._watched().wait()
    if has_failed(ref):
        mailbox = lineage.mailbox or own_mailbox(current())
        ref = _only_part(mailbox.replace.remote(lineage.key, [lineage.task], index, item.checksum))
    parts = Parts(())
    parts.handles.append(ref._handle)
    return parts


def _only_part(whole: api.ObjectRef[Any]) -> api.ObjectRef[Any]:
    [part] = split(whole, 1)
    part._handle.mark_read()
    return part


@lru_cache(PLANS_MAX)
def _locator(node: str, retries: int) -> Any:
    """A node keeps the lineage only of what has run elsewhere, such as on the node of the item."""
    return _any_locator.options(prefer_node=node, retries=min(retries + RETRIES_DEFAULT, COUNT_MAX))


_any_locator = api.task(_locate, cpus=0, name=f"{OWN_PREFIX}locate")
