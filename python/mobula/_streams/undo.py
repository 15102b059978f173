"""Undoes what a failed handler has done to its state, as `features/streams/src/steps/actors/undo.rs` does.

Copying a state before each call would cost more than most handlers. So the stage logs its calls, and after a
failure the calls of the key that have succeeded are repeated on its last snapshot. A logged call has its
position, its time and the line of its event, or None for a timer. Unless it is a timely event, the values
of `CIRCUMSTANCES` follow.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import redirect_stdout
from io import StringIO
from operator import attrgetter, itemgetter
from typing import Any

from .actors import Context
from .entries import Entries, Entry
from .errors import StreamStuck, explained
from .setting import Setting, current

#: What the windows of a handler need to know in order to do the same again.
CIRCUMSTANCES = ("late_at", "origin", "is_revision", "lost_until", "cut_at", "is_timer", "is_overdue", "call")
circumstances = attrgetter(*CIRCUMSTANCES)
TIMELY = circumstances(Setting())


def undo(stage: Entries, key: str, entry: Entry, read: Callable[[bytes], Any]) -> None:
    """Gives a key the state that it had after its last logged call."""
    outer = dict(vars(current))
    stage.share_log()
    stage.load_snapshot(key, entry)
    try:
        with redirect_stdout(StringIO()):
            for _, time, line, *unusual in sorted(entry.calls, key=itemgetter(0)):
                ctx = Context()
                ctx.key, ctx.time = key, time
                vars(current).update(zip(CIRCUMSTANCES, unusual or TIMELY))
                current.orders, current.closed, current.closings = ctx._orders, None, []
                if line is None:
                    entry.state.wake(ctx)
                else:
                    entry.state.handle(read(line), ctx)
                ctx._seal_windows()
    except Exception as error:
        problem = f"a call has failed when it was repeated to undo a later one: {explained(error)}"
        raise StreamStuck(f"{problem}: handlers must depend only on the state and the event") from None
    finally:
        vars(current).update(outer)
    # No call is repeated twice. Without any, a new key stays new.
    if entry.calls:
        stage.take_snapshots([key])
