"""Finds or starts the node of a program, and ends it."""

from __future__ import annotations

import atexit
import json
import os
import pickle
import socket
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from . import declared, features, sources, trial
from .bars import Bars
from .debugger import Terminal
from .env import Env, Path, set_default
from .environment import Setup, pack_code, package_versions
from .errors import MobulaError
from .finding import Place, place_of
from .frames import VERSION, Notice, Request, frame
from .node import connect, start_node, using_key
from .node import find_binary as find_binary
from .notes import note
from .options import checked_resources, parse_bytes
from .session import Handle, Session, Value

if TYPE_CHECKING:
    import subprocess

# Long enough for the open requests of a service.
STOP_TIMEOUT_S = 45

_starting = threading.RLock()


def init(
    address: str | Sequence[str] = (),
    *,
    key_file: Path | None = None,
    certificate: Path | None = None,
    listen: str | None = None,
    code: Path | None = None,
    check_versions: bool = True,
    cpus: int | None = None,
    gpus: int | None = None,
    resources: Mapping[str, float] | None = None,
    store_memory: int | str | None = None,
    spill: Path | None = None,
    env: Env | None = None,
    dashboard: bool | int = False,
    journal: Path | None = None,
    journal_key: Path | None = None,
) -> None:
    """Joins a cluster, or starts a private node. Without this call, the first task does so with the defaults.

    The first of these applies:

    1. `address` is an invitation, or the address of a node together with `key_file` and `certificate`.
    2. `address` is `"local"`, or a `journal` or a capacity such as `cpus` is given: the node is private.
    3. MOBULA_SOCKET names a node of this machine, as it does in a job of `mobula submit`.
    4. MOBULA_INVITATION holds an invitation.
    5. `mobula run` or `mobula up` has started `mobula node` in this directory, or in MOBULA_STATE.
    6. The node is private.

    `env` has the packages, variables and files of all tasks; `code` is a folder of which only the modules
    are sent. `cpus` is what the node itself offers: by default all cores, or none in a cluster. `gpus`
    replaces the number that it detects. Objects take up to `store_memory` (30 % of the host's), and then go
    to the folder `spill`. `dashboard` is True or a port. Raises `MobulaError` if the cluster does not answer
    within 20 s.

    With a `journal`, an SQLite file or a PostgreSQL URL, the node runs the workflows that have been declared
    so far, and continues the workflows that the journal has. `journal_key` is the file with the key that
    encrypts it.
    """
    declared.check_not_importing()
    if env is not None and not isinstance(env, Env):
        raise TypeError(f"`env` must be a `mobula.Env`, not {env!r}")
    own_options = cpus, gpus, resources, listen, key_file, certificate, journal
    has_own_node = any(option is not None for option in own_options)
    if not address and not has_own_node and trial.join(partial(init, env=env)):
        return
    place = place_of(address, may_search=not has_own_node)
    if place.seeds and (key_file is None or certificate is None):
        raise ValueError("joining an address needs `key_file` and `certificate`, or use `mobula invite`")
    if journal is not None and place.is_cluster:
        raise ValueError("in a cluster, workflows run on its nodes: use `mobula node --journal --app`")
    if journal is None and journal_key is not None:
        raise ValueError("`journal_key` needs a `journal`")
    named = {"key": key_file, "certificate": certificate, "listen": listen, "gpus": gpus, "spill": spill}
    flags = [f"--{name}={value}" for name, value in named.items() if value is not None]
    flags += [f"--resource={name}={amount}" for name, amount in checked_resources(resources or {}).items()]
    flags += [f"--store-memory={parse_bytes(store_memory)}"] if store_memory else []
    flags += [f"--cpus={cpus or 0}"] if place.is_cluster or cpus is not None else []
    flags += ["--runs-python"] if cpus == 0 and not place.is_cluster else []
    flags += [] if journal is None else declared.node_flags()
    flags += [] if journal_key is None else [f"--journal-key={os.fspath(journal_key)}"]
    setup = Setup.for_this_host()._replace(
        packages=package_versions() if check_versions and (place.is_cluster or listen) else None,
        code=pack_code(code) if code else b"",
    )
    if place.launched and place.launched.is_local:
        setup = setup._replace(variables=dict(os.environ))
    elif not (place.launched or place.socket):
        setup = setup._replace(host="")
    with _starting, ExitStack() as held:
        if Session.current is not None:
            raise MobulaError("the node already runs: call `init` before the first task, or `shutdown` first")
        held.enter_context(using_key(key_file))
        is_private = not place.is_cluster and listen is None
        if place.socket:
            if store_memory or spill or dashboard:
                note("this program uses a running node, whose own store and dashboard apply")
            driver = Driver(connect(place.socket), None, setup)
        else:
            driver = Driver(*start_node(place, flags, setup, dashboard, journal, is_private), setup)
        driver.is_private = driver.has_private_node = is_private
        driver.is_shared = place.is_cluster or bool(dashboard)
        try:
            set_default(env, os.environ.get("MOBULA_ENV_ID") if place.socket else None, driver)
            _announce(driver, place, has_dashboard=bool(dashboard) and not place.socket)
        except BaseException:
            driver.stop()
            raise
        driver.held = held.pop_all()
        Session.current = driver


def shutdown() -> None:
    """Ends the node with all tasks and actors of this program. This also happens when the program ends."""
    driver = Session.current
    if isinstance(driver, Driver):
        Session.current = None
        driver.stop()


def is_initialized() -> bool:
    """Whether this process has a node."""
    return Session.current is not None


def status() -> dict[str, Any]:
    """Returns the `nodes` that run Python, and this process's `node` with its `tasks` and `store`."""
    return status_of(current())


def dashboard_url() -> str | None:
    """Returns the URL of the dashboard that `init(dashboard=True)` has started, or None."""
    url: str | None = features.ask(current(), "dashboard")
    return url


def status_of(session: Session) -> dict[str, Any]:
    session.close_channels()
    return dict(json.loads(bytes(session.ask(Request.STATUS).answer()[0])))


def current() -> Session:
    """Returns the session of this process, and starts a node if there is none."""
    while (session := Session.current) is None:
        with _starting:
            if Session.current is None:
                init()
    return session


def cluster_session(kind: str, accepts_private: bool) -> Session | None:
    """Returns the session of this program if it has a cluster or a dashboard, and a node hosts `kind`.

    It joins a cluster that `init` would find, but starts no private node. With `accepts_private`, one
    that runs already is used as well, because it keeps the accounts of its GPUs.
    """
    session = Session.current or (current() if place_of((), may_search=True).is_cluster else None)
    if isinstance(session, Driver) and (session.is_shared or accepts_private):
        return session if any(kind in node["kinds"] for node in status_of(session)["nodes"]) else None
    return None


class Driver(Session):
    """The session of a program that is no worker."""

    #: The functions with which other modules answer `Session.ask_driver`, by topic.
    topics: ClassVar[dict[str, Callable[[Any], Any]]] = {}

    def __init__(self, connection: socket.socket, node: subprocess.Popen[bytes] | None, setup: Setup) -> None:
        super().__init__(connection)
        #: The process of the node, if this program has started it.
        self.node = node
        self.setup, self.terminal, self.bars = setup, Terminal(), Bars()
        #: Whether others can see what the node does.
        self.is_shared = False
        #: What is released after the node has ended.
        self.held = ExitStack()
        try:
            self._greet()
        except BaseException:
            if node is not None:
                node.kill()
            self.stop()
            raise

    def notify(self, kind: int, number: int, values: list[Value]) -> None:
        if kind == Notice.ASK:
            question = pickle.loads(values[0][0])
            threading.Thread(target=self.answer, args=[number, *question], daemon=True).start()
        else:
            self._show(bytes(values[0][0]))

    def answer(self, number: int, topic: str, question: Any) -> None:
        """Answers `Session.ask_driver` of a worker."""
        find = self.topics.get(topic, sources.modules.snapshots.get)
        answer = self.terminal.prompt(*question) if topic == "prompt" else find(question)
        self.writer.send(frame(Request.ASK, number, [pickle.dumps(answer, 4)]), is_counted=False)

    def stop(self) -> None:
        self.unread.report_all()
        self.close("`mobula.shutdown()` or the program's exit has ended the node")
        if self.node is not None:
            import subprocess

            try:
                self.node.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self.node.kill()
                self.node.wait()
        self.reader.join(STOP_TIMEOUT_S)
        self.connection.close()
        self.memory.warm.clear()
        self.held.close()

    def _show(self, data: bytes) -> None:
        """Shows the output of a worker. Its first byte is the descriptor that it was written to."""
        stream = sys.stdout if data[:1] == b"1" else sys.stderr
        # A closed terminal or pipe must not end the tasks.
        with suppress(Exception):
            encoding = getattr(stream, "encoding", None) or "utf-8"
            text = self.bars.arranged(data[1:].decode(errors="replace"))
            stream.write(text.encode(encoding, "replace").decode(encoding))
            stream.flush()

    def _greet(self) -> None:
        hello = self.expect(Handle(self, 0))
        self.reader.start()
        self.writer.send(frame(Request.HELLO, 0, [pickle.dumps(self.setup, 4)], VERSION))
        try:
            if hello.answer()[0]:
                self.enable_channels()
        except MobulaError as error:
            # The node reports its own errors, so a silent end means that it refused the command line.
            if str(error) != self.ended or self.node is None:
                raise
            why = "check the arguments of `init`, and that it was built with the feature `full`"
            raise MobulaError(f"{find_binary()} did not start a node: {why}") from None


def _announce(driver: Driver, place: Place, *, has_dashboard: bool) -> None:
    """Says which cluster a program has joined, unless the program itself names it."""
    if place.launched or place.invitation:
        count = len(status_of(driver)["nodes"])
        cluster = f"in {place.launched.state}" if place.launched else "of the invitation"
        note(f"joined the cluster {cluster}, with {count} node{'s' * (count != 1)} for Python")
    elif place.ended:
        why = f"the launcher of the cluster in {place.ended} has ended"
        note(f"using a private node, because {why}; MOBULA_INVITATION can name nodes that remain")
    if has_dashboard:
        note(f"the dashboard is at {features.ask(driver, 'dashboard')}")


atexit.register(shutdown)
