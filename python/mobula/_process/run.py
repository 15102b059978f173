"""Runs an actor in this process, from the first frame of its node to its exit.

Invariants:
- **PY-1** Messages begin in the order in which they came.
- **PY-2** No answer waits for a message that takes long.
- **PY-3** However the program ends, its node is told why.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import traceback
from functools import partial
from time import monotonic, sleep
from types import AsyncGeneratorType, CoroutineType, GeneratorType, TracebackType
from typing import TYPE_CHECKING, Any

from .._text import readable, shown
from . import log
from .actor import Actor, Device, Method, methods
from .node import Node, Unreadable
from .rights import Reply, Right, Stream, Together, answer, parted, rights_in
from .values import Err, Rejected, Unsendable
from .wire import CREDIT, ENDED, PONG, READY, STATE

if TYPE_CHECKING:
    from .loop import Loop

# Names the descriptor that leads to the node.
VARIABLE = "MOBULA_FD"
# Messages that an actor receives ahead, by default.
AT_ONCE_DEFAULT = 64
# A method that took longer of late is not begun before earlier answers have left.
PROMPT_S = 0.001
BEAT_S = 1.0
# What a method returns that is not finished with it.
UNFINISHED = (CoroutineType, GeneratorType, AsyncGeneratorType)
# The name that `multiprocessing` gives to the program where it imports it once more.
WORKER = "__mp_main__"

# A class, or several by their names.
Actors = type[Actor] | dict[str, type[Actor]]
# A message that can run: its method, the right to answer, the arguments.
Call = tuple[Method, Reply | Stream | None, Any, dict[str, Any]]


def serve(actor: Actors, at_once: int = AT_ONCE_DEFAULT) -> None:
    """Runs the actor that a node has started this program for, and then ends the program.

    `actor` is a class, or a dictionary of them by the names under which nodes host this program. It receives
    up to `at_once` messages ahead. These are lost if the process dies; all others wait on its node.

    Returns at once in a process of a pool, which imports this program for its functions.
    """
    if is_imported_by_pool():
        return
    node = connect(at_once)
    log.join(node)
    while node.start is None:
        node.listen()
    run = Run(node, chosen(actor, node.start["kind"]))
    threading.Thread(target=run.beat, daemon=True).start()
    node.tell(READY, 0)
    run.live()
    sys.exit(0)


def is_started_by_node() -> bool:
    """Whether a node has started this process and is not connected yet."""
    return VARIABLE in os.environ and not is_imported_by_pool()


def is_imported_by_pool() -> bool:
    """Whether this is a process of a pool, and has a program for its functions only."""
    # Elsewhere it is another name for the program itself.
    return getattr(sys.modules.get(WORKER), "__name__", None) == WORKER


def connect(at_once: int = 1) -> Node:
    """Connects to the node that started this program, and reports uncaught exceptions to it from now on."""
    descriptor = os.environ.pop(VARIABLE, None)
    if descriptor is None:
        sys.exit("This program is an actor: nodes of Mobula start it, see `Program::python`.")
    os.set_inheritable(int(descriptor), False)
    node = Node(int(descriptor))
    node.send_hello(at_once)
    sys.excepthook = partial(report_exception, node=node)
    os.register_at_fork(after_in_child=node.leave)
    return node


def report_exceptions() -> None:
    """Reports the exception that ends this program to the node, even before `serve` is called."""
    sys.excepthook = report_exception
    # A forked process has no node of its own.
    os.register_at_fork(after_in_child=partial(setattr, sys, "excepthook", sys.__excepthook__))


def report_exception(
    kind: type[BaseException], error: BaseException, trace: TracebackType | None, node: Node | None = None
) -> None:
    """Reports the exception that ends this program to the node (PY-3)."""
    node = node or connect()
    below = trace
    while below and below.tb_next:
        # Frames of this package would only hide the actor's own code.
        if below.tb_frame.f_globals.get("__name__") in (__name__, f"{__package__}.loop"):
            trace = below.tb_next
        below = below.tb_next
    text = "".join(traceback.format_exception(kind, error, trace))
    node.tell(ENDED, 0, {"Failed": readable(text.rstrip())})


def chosen(actor: Actors, kind: str) -> type[Actor]:
    """The class of the actor to run: the only one, or the one that the node names."""
    if isinstance(actor, dict):
        if kind not in actor:
            raise LookupError(f"this program has no actor {kind!r}, only {', '.join(actor)}")
        actor = actor[kind]
    if not issubclass(actor, Actor):
        raise TypeError(f"{actor.__name__} must be a subclass of `mobula.Actor`")
    return actor


def device_of(share: dict[str, Any] | None) -> Device | None:
    """The device that the node names, if there is one."""
    return None if share is None else Device(share["kind"], share["ordinal"], share["vram_bytes"])


class Run:
    """An actor and the messages that it is handling."""

    def __init__(self, node: Node, actor: type[Actor]) -> None:
        assert node.start is not None
        self.node = node
        self.actor = actor.__new__(actor)
        self.actor.me = node.me
        if not hasattr(actor, "device"):
            # Elsewhere it is a message, or a value of the actor's own.
            self.actor.device = device_of(node.start.get("device"))
        args, begin = node.start["args"], Method(self.actor.__init__)  # type: ignore[misc]
        args, named = begin.arguments(() if args is None and not begin.required else args)
        begin.call(*args, **named)
        if node.start["state"] is not None:
            self.actor.restore(bytes(node.start["state"]))
        self.methods = methods(self.actor)
        # When the current message began.
        self.began: float | None = None
        # Messages that were handled, and for which the node has no credit yet.
        self.finished = 0
        self.states = 0
        # Runs coroutines and generators, from the first of them on.
        self.loop: Loop | None = None
        # A loop that the constructor has used, and whether it has left tasks in it.
        self.own_loop: tuple[Any, bool] = getattr(self.actor, "_mobula_loop", (None, False))
        if self.own_loop[1]:
            self.start_loop()

    def live(self) -> None:
        """Handles messages until the actor is to stop, and stops it."""
        node = self.node
        while node.exit is None and self.loop is None:
            node.listen()
            self.work()
        if self.loop is not None:
            self.loop.live()
        for _, fields, _ in node.inbox:
            refuse(fields, "Stopped")
        self.actor.stopped(node.exit)
        node.tell(ENDED, 0, node.exit)

    def work(self) -> None:
        """Handles the messages that have come, until one is to go on as a coroutine (PY-1)."""
        node = self.node
        while node.inbox and node.exit is None and not (self.loop and self.loop.is_beginning):
            if node.inbox[0][0] is None:
                node.inbox.popleft()
                self.save()
                continue
            call = self.take()
            if call is not None:
                self.handle(*call)
            # Payloads that only this message refers to are returned now, and not with the next one.
            call = None
        if not node.inbox:
            node.forgotten.clear()
        self.began = None
        self.settle()

    def take(self) -> Call | None:
        """The next message: its method, the right to answer, the arguments. None if it was refused."""
        variant, fields, deadline = self.node.inbox.popleft()
        self.node.deadline = deadline
        method = self.methods.get(variant or "")
        why: Any
        right, fields = parted(fields, method)
        forgotten = self.node.forgotten
        if monotonic() > deadline or (right and any(map(right.waits_for, forgotten))):
            why = "Expired"
        elif isinstance(variant, Unreadable):
            why = {"Incompatible": str(variant)}
        elif method is None:
            why = {"Incompatible": f"{type(self.actor).__name__} has no method for {variant}"}
        else:
            try:
                return method, right, *method.arguments(fields)
            except TypeError as error:
                why = {"Incompatible": str(error)}
        refuse((right, fields), why)
        self.finished += 1
        return None

    def handle(self, method: Method, right: Right | None, args: Any, named: dict[str, Any]) -> None:
        if method.batch_max > 1:
            right, args, named = self.gather(method, (right, args, named))
        value: Any
        if method.slowest > PROMPT_S:
            self.settle()
        began = self.began = monotonic()
        try:
            value = method.call(*args, **named)
        except (Err, Unsendable) as refusal:
            value = refusal
        method.slowest = max(monotonic() - began, method.slowest * 0.9)
        if type(value) in UNFINISHED or type(right) is Stream:
            self.go_on(value, right)
            return
        answer(right, value)
        self.finished_with(right)

    def finished_with(self, right: Right | None) -> None:
        """Notes that the messages which `right` is for have been handled."""
        self.finished += len(right.rights) if type(right) is Together else 1

    def gather(self, method: Method, first: Any) -> tuple[Together, Any, dict[str, Any]]:
        """Takes the messages for a batched method that wait behind its first one."""
        inbox, calls, deadline = self.node.inbox, [first], self.node.deadline
        while len(calls) < method.batch_max and inbox and self.methods.get(inbox[0][0] or "") is method:
            call = self.take()
            if call is not None:
                calls.append(call[1:])
                deadline = max(deadline, self.node.deadline)
        # One hasty caller must not shorten the time of the others.
        self.node.deadline = deadline
        rights, args, named = zip(*calls)
        columns = [list(column) for column in zip(*args)]
        return Together(rights), columns, {name: [one[name] for one in named] for name in named[0]}

    def go_on(self, unfinished: Any, right: Right | None) -> None:
        """Lets the event loop finish a message."""
        (self.loop or self.start_loop()).begin(unfinished, right)

    def start_loop(self) -> Loop:
        from .loop import Loop

        self.loop = Loop(self, self.own_loop[0])
        return self.loop

    def save(self) -> None:
        """Sends the state that the next run starts from."""
        state = self.actor.checkpoint()
        if state is None:
            return
        try:
            self.node.push(STATE, self.states + 1, memoryview(state))
            self.states += 1
        except TypeError as error:
            why = f"`checkpoint` returns bytes, and not {shown(state)}"
            logging.getLogger("mobula").error("no state was saved: %s: %s", why, error)

    def settle(self) -> None:
        """Sends what was pushed, and has the node send as many messages as were finished."""
        if self.finished:
            self.node.wire.push(CREDIT, self.finished)
            self.finished = 0
        self.node.wire.flush()

    def beat(self) -> None:
        """Sends a sign of life each second, with how long the current message has taken. This has a thread
        of its own, since that of the actor may be busy.
        """
        while True:
            sleep(BEAT_S)
            begun = [began for began in (self.began, self.loop and self.loop.oldest()) if began]
            busy_ms = [int((monotonic() - min(begun)) * 1000)] if begun else []
            self.node.tell(PONG, 0, *busy_ms)


def refuse(fields: Any, why: Any) -> None:
    """Answers the calls in a message that does not run."""
    for right in rights_in(fields):
        right.fail(Rejected(why))
