"""Starts a detached actor that a node has declared; see `features/operate/src/command/declared`.

Nothing of this machine is sent to others. Each run loads the class and its arguments from the file of its own
node, so they follow a rollout, also to another folder. What the supervisor and the handles know is fixed at
the start, as the *terms* of the actor, and a node that declares other terms refuses to become ready. Only
the demands can change: each node declares its own to the supervisor, which takes them once all nodes agree.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Any

from .._errors import MobulaError
from .._platform import host_id
from .._runtime import features, sources, trial
from .._runtime.annotations import signature_of
from .._runtime.driver import current, init, shutdown, status
from .._runtime.environment import Setup, python_version
from .._runtime.errors import UnschedulableError
from .._runtime.frames import Mode, Request
from .._runtime.notes import note, warn
from .._runtime.objects import ObjectRef, get
from .._runtime.options import COUNT_MAX, Options
from .._runtime.session import Session
from .._runtime.submit import Submitter
from .._serving.files import load
from . import state
from .actors import ActorClass
from .arguments import Arguments
from .handles import ActorHandle, Description
from .resident import Resident, required
from .specs import ActorCode, ActorSpec
from .supervisors import NO_SUCH_ACTOR, Rules, lookup, start

# The options that the supervisor and the handles keep.
FIXED_OPTIONS = ("checkpoint", "concurrency", "period", "restarts", "retries")
# A deploy may change these for the next run. The handles keep their first values.
DEMANDS = ("cpus", "gpus", "labels", "memory", "priority", "resources", "spread")
# These refer to something that belongs to one program or to one start of a node.
REFUSED_OPTIONS = ("env", "within", "node", "prefer_node")
# How long a trial waits for the state of the running actor.
CHECKPOINT_TIMEOUT_S = 20


def declare(source: str, name: str, label: str) -> None:
    """Returns once the actor exists. Raises an exception if it cannot start, or runs on other terms."""
    with _from_own_files(source):
        spec = _DeclaredSpec(source, name, label)
        name = spec._options.name or name
        try:
            running = start({name.replace("/", " "): spec}, Rules.of(spec), spec._options, _only)
        except ValueError as error:
            try:
                running = lookup(name)
            except LookupError:
                raise error from None
        except UnschedulableError:
            # In a rollout, a node that fits starts it once that node has been replaced.
            others = [it for it in status()["nodes"] if label not in it["labels"] and not it["draining"]]
            if not any(_could_hold(node, spec) for node in others):
                raise
            return
        # An actor without restarts and state has only one run, and so no next run with other demands.
        can_restart = not Rules.of(spec).is_temporary
        _compare(name, running, spec.terms, DEMANDS if can_restart else ())
        if can_restart:
            _declare_demands(name, spec)


@trial.ending_process()
def try_out() -> None:
    """The main program of a trial. It decodes the present checkpoint, and may construct the actor from it."""
    source, name, folder, step, *labels = sys.argv[1:]
    if not (has_cluster := trial.connect(folder, init)):
        init("local")
    with _from_own_files(source):
        spec = _DeclaredSpec(source, name, "")
        trial.note_declared_actor(folder, name := spec._options.name or name)
        saved = _present_state(name) if has_cluster and spec._keeps_state else None
        if saved:
            _decode(name, saved)
    # Only the node knows whether this machine has the GPUs and the resources.
    fits = {*spec.terms["labels"]} <= {*labels} and not spec.terms["gpus"] and not spec.terms["resources"]
    if step == "constructing" and fits:
        if has_cluster:
            shutdown()
            init("local")
        with _from_own_files(source):
            _construct_apart(spec, saved)


def construct(source: str, name: str) -> Any:
    """Creates the instance for one run. `source` is the file of the node that has first started the actor."""
    spec = _load(own := _own_source(source, name), name)
    described = required("actor").description
    address = json.loads(described.address) if described and described.address else {}
    if own != source and address.get("name") not in (None, spec._options.name or name):
        # This actor is no longer declared, and another one has a class of the same name.
        spec = _load(source, name)
    # A deploy may have given it its first cores, which it lends out while it waits.
    required("actor").session.has_cores |= spec._options.cpus > 0
    # It may also have changed how often the state is stored.
    if required("actor").keeps_state:
        required("actor").keeps_state = spec._how_state_is_kept() or True
    # Some built-in classes have no signature.
    with suppress(TypeError, ValueError):
        bound = signature_of(spec._code.target).bind(*spec._args, **spec._kwargs)
        bound.apply_defaults()
        required("actor").arguments = Arguments(bound.arguments)
    return spec._code.target(*spec._args, **spec._kwargs)


def use_own_folders(session: Session) -> None:
    """Makes a worker import from the release of its node, and not from the actor's first release."""
    folders = {os.path.abspath(os.path.dirname(source)) for source, _ in _declared_here(session)}
    if not session.setup.path or (first := session.setup.path[0]) in folders:
        return
    # The folder of another actor may have modules with the same names.
    alike = [it for it in folders if len(folders) == 1 or os.path.basename(it) == os.path.basename(first)]
    if len(alike) == 1:
        sys.path[:] = dict.fromkeys([*alike, *(it for it in sys.path if it != first)])


class _DeclaredSpec(ActorSpec):
    def __init__(self, source: str, name: str, label: str) -> None:
        stated = _load(source, name)
        options, code = stated._options, stated._code
        if refused := [option for option in REFUSED_OPTIONS if getattr(options, option)]:
            raise MobulaError(f"a declared actor cannot have the option `{refused[0]}`: leave it out")
        self.terms: dict[str, Any] = {it: getattr(options, it) for it in FIXED_OPTIONS + DEMANDS}
        self.terms |= {"file": f"{source}:{name}", "async": code.is_async, "stored": stated._keeps_state}
        self.terms["generators"] = sorted(method for method, is_one in code.generators.items() if is_one)
        self.terms["labels"] = sorted(options.needs()["labels"])
        restarts = COUNT_MAX if options.restarts is None else options.restarts
        labels = [*self.terms["labels"], label]
        self._options = options._replace(
            name=options.name or name, detached=True, restarts=restarts, labels=labels
        )
        self._args, self._kwargs, self._variables, self._keeps_state = (), {}, {}, stated._keeps_state
        self._code = ActorCode(code.target)
        self._code.target = partial(construct, source, name)

    def _describe(self, address: bytes | None) -> Description:
        located = json.dumps({**json.loads(address or b"{}"), "terms": self.terms}).encode()
        # The actor itself checks the arguments, since a later version may take others.
        return super()._describe(located)._replace(parameters=dict.fromkeys(self._code.parameters))


class _OnEachNode:
    """Arrives as the result of a call on the node that unpickles it."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self.call = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self.call


@contextmanager
def _from_own_files(source: str) -> Iterator[None]:
    session = current()
    folder: Any = _OnEachNode(os.path.abspath, os.path.dirname(source))
    own: list[Any] = [_OnEachNode(it) for it in (python_version, host_id, os.getcwd)]
    python, host, directory = own
    session.setup = Setup(session.setup.driver, python, None, [folder], b"", host, directory)
    # Its files are meant to change, so that is no reason for a warning.
    sources.modules.kept_since = inf
    with sources.importing_from({}):
        yield


def _load(source: str, name: str) -> ActorSpec:
    sys.path.insert(0, os.getcwd())
    found = getattr(load(source), name, None)
    if isinstance(found, ActorClass):
        return found.spec()
    if not isinstance(found, ActorSpec):
        expected = "a class with `@mobula.actor`, or the result of its `spec`"
        raise MobulaError(f"{name} in {source} must be {expected}, but is {found!r}")
    return found


def _declared_here(session: Session) -> list[tuple[str, str]]:
    """A task can run on the node of a Rust program, which does not know the request."""
    with suppress(MobulaError):
        return list(features.ask(session, "declared actors"))
    return []


def _own_source(source: str, name: str) -> str:
    """Returns the file that stands for `source` on this node. Several may define the same name."""
    files = [file for file, defined in _declared_here(current()) if defined == name]
    if len(files) > 1:
        files = [file for file in files if os.path.basename(file) == os.path.basename(source)]
    return files[0] if len(files) == 1 else source


def _could_hold(node: dict[str, Any], spec: _DeclaredSpec) -> bool:
    needs = spec._options.needs()
    return (
        {*spec.terms["labels"]} <= {*node["labels"]}
        and all(needs[name] <= node[name] for name in ("cpus", "gpus", "memory"))
        and all(need <= node["resources"].get(name, 0) for name, need in needs["resources"].items())
    )


def _present_state(name: str) -> bytes | None:
    """An actor that does not answer must not keep out the release that mends it."""
    try:
        actor = lookup(name)
    except (LookupError, MobulaError) as error:
        if NO_SUCH_ACTOR not in str(error):
            warn(f"the actor {name} is tried without its checkpoint: {error}")
        return None
    try:
        submitter = Submitter(Request.CALL, f"the state of {name}", Options())
        call = submitter.submit(actor._mobula_handle, Mode.FROM_RUST, _saving, (), {})
        return bytes(get(ObjectRef(call, submitter.name), timeout=CHECKPOINT_TIMEOUT_S))
    except Exception as error:
        warn(f"the actor {name} is tried without its checkpoint: {error}")
        return None


def _saving(number: int, resident: Resident) -> Callable[[], bytes]:
    """Runs in the actor, which takes the result as a call. Later releases refer to it by its name."""
    return lambda: b"".join(state.save(resident.instance, resident.constructed, resident.given))


class _Discarding:
    def __setstate__(self, value: object) -> None:
        pass


def _decode(name: str, saved: bytes) -> None:
    try:
        state.restore(_Discarding(), saved)
    except (AttributeError, ImportError) as error:
        raise MobulaError(f"this release cannot read the checkpoint of the actor {name}: {error}") from error
    except Exception as error:
        # It may need a device that this process lacks.
        warn(f"the checkpoint of the actor {name} cannot be decoded in its trial: {error!r}")


def _construct_apart(spec: _DeclaredSpec, saved: bytes | None) -> None:
    memory = spec._options.needs()["memory"]
    memory = memory if memory <= status()["nodes"][0]["memory"] else 0
    spec._options = spec._options._replace(cpus=0, memory=memory, labels=(), priority=0)
    if saved:
        spec._code.target, spec._args = partial(_restored, spec._code.target), (saved,)
    # The actors that it looks up are not on this node.
    try:
        start({"trial": spec}, Rules.of(spec), spec._options, _only)
    except LookupError as error:
        if NO_SUCH_ACTOR not in str(error):
            raise


def _restored(create: Callable[[], Any], saved: bytes) -> Any:
    state.restore(instance := create(), saved)
    return instance


def _only(handles: dict[str, ActorHandle]) -> ActorHandle:
    return next(iter(handles.values()))


def _declare_demands(name: str, spec: ActorSpec) -> None:
    """Raises an exception if no node could hold the actor."""
    session = current()
    plan = Submitter(Request.SPAWN, spec._code.name, spec._options, "actor").plan(session)
    session.ask(Request.SPAWN, name.encode(), [plan]).answer()


def _compare(name: str, running: object, terms: dict[str, Any], free: tuple[str, ...]) -> None:
    """Raises an exception if a term that is not `free` differs from the first terms."""
    known = running._mobula_actor.declared_terms() if isinstance(running, ActorHandle) else None
    if known:
        source, _, defined = known["file"].rpartition(":")
        known["file"] = f"{_own_source(source, defined)}:{defined}"
    changed = [term for term, value in terms.items() if known and known.get(term) != value]
    # An actor can change between periodic checkpoints and storing every change. `stored` covers the rest.
    fixed = ", ".join(f"`{term}`" for term in changed if term not in (*free, "checkpoint"))
    if known is None or fixed:
        how = f"with another value of {fixed}" if fixed else "without having been declared"
        remedy = f"`mobula.kill(mobula.lookup({name!r}))` ends it and its state, and this node starts it anew"
        raise MobulaError(
            f"the actor {name} runs {how}: take that change back, or replace the actor: {remedy}"
        )


@trial.ending_process()
def main() -> None:
    source, name, label = sys.argv[1:]
    try:
        declare(source, name, label)
    except MobulaError as error:
        note(str(error))
        sys.exit(1)
