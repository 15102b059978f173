"""Starts and ends a program, and keeps what its tasks inherit."""

from __future__ import annotations

import json
import os
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from .. import api
from .._runtime.finding import INVITATION_PREFIX, place_of
from .._runtime.notes import note
from .._runtime.session import Session
from . import _alias
from ._missing import lacks
from ._modules import gathered
from .exceptions import RayError
from .job_config import JobConfig
from .runtime_env import RuntimeEnv, _env_of, _merged

if TYPE_CHECKING:
    from .util.placement_group import PlacementGroup

CLIENT_PREFIX = "ray://"
# The `runtime_env` of a job from `job_submission`, as JSON. Its node has already applied it.
JOB_VARIABLE = "RAY_JOB_RUNTIME_ENV"
RENAMED = {
    "num_cpus": "cpus",
    "num_gpus": "gpus",
    "object_store_memory": "store_memory",
    "object_spilling_directory": "spill",
}
# They configure Ray's own processes and logs.
WITHOUT_EFFECT = frozenset(
    "_enable_object_reconstruction _memory _metrics_export_port _node_ip_address _node_name "
    "_plasma_directory _redis_password _system_config _temp_dir configure_logging dashboard_host "
    "dashboard_port enable_object_reconstruction include_dashboard log_to_driver logging_format "
    "logging_level".split()
)
MISSING = frozenset("enable_resource_isolation labels logging_config".split())


class Context(NamedTuple):
    """What the driver, a task or an actor knows about itself."""

    #: None stands for Mobula's own names.
    namespace: str | None = None
    runtime_env: Mapping[str, Any] = {}
    resources: Mapping[str, float] = {}
    group: PlacementGroup | None = None
    #: Whether its tasks and actors run in its placement group by default.
    captures: bool = False
    actor_name: str | None = None
    #: Unused. The actors that an earlier release has detached have it in their pickles.
    lookup_name: str | None = None
    #: How many calls an actor runs at a time in each of its concurrency groups. None is the default group.
    lanes: Mapping[str | None, int] = {}
    #: Whether this is a driver outside its cluster. Libraries then do their own work in tasks.
    is_client: bool = False
    #: Whether its actors are detached by default.
    detaches: bool = False


class Here:
    """The context of this process, and the session to which it belongs."""

    context = Context()
    session: Session | None = None
    #: The `address` of its `init`.
    address: str | None = None
    #: Whether its actor has called `exit_actor`.
    is_exiting = False
    #: The address of the latest `cluster_utils.Cluster` of this process, while that runs.
    test_cluster: str | None = None


class RayContext(Mapping[str, Any]):
    """What `init` returns. At the end of a `with` block, it calls `shutdown`.

    With `context["address"]`, other programs of the same user and host can join this program's node.
    """

    @property
    def address_info(self) -> Mapping[str, Any]:
        return self

    @property
    def dashboard_url(self) -> str | None:
        return api.dashboard_url()

    def disconnect(self) -> None:
        api.shutdown()

    def __getitem__(self, key: str) -> Any:
        return _ADDRESS_INFO[key]()

    def __iter__(self) -> Iterator[str]:
        return iter(_ADDRESS_INFO)

    def __len__(self) -> int:
        return len(_ADDRESS_INFO)

    def __enter__(self) -> RayContext:
        return self

    def __exit__(self, *error: object) -> None:
        api.shutdown()


class AlreadyInitialized(RayError, RuntimeError):
    """`init` was called twice."""


_starting = threading.RLock()


def init(address: str | None = None, *, ignore_reinit_error: bool = False, **options: Any) -> RayContext:
    """Joins a cluster or starts a private node, as `mobula.init` does, whose arguments it also takes.

    Raises `RuntimeError` at a second call without `ignore_reinit_error`.
    """
    with _starting:
        if not api.is_initialized():
            _start(address or os.environ.get("RAY_ADDRESS"), options)
        elif not ignore_reinit_error:
            raise AlreadyInitialized(
                "`init` was called twice: pass `ignore_reinit_error=True`, or `shutdown`"
            )
    return RayContext()


def shutdown(_exiting_interpreter: bool = False) -> None:
    """Ends the tasks and actors of this program, except for detached ones in a cluster."""
    api.shutdown()


def context() -> Context:
    """Returns the context of this process, and calls `init` if nobody has."""
    if Session.current is None or Session.current is not Here.session:
        with _starting:
            init(ignore_reinit_error=True)
            if Session.current is not Here.session:
                enter(Context())
    return Here.context


def enter(context: Context) -> None:
    Here.context, Here.session = context, Session.current


def own_address() -> str:
    """Returns the `address` with which another program of this user and host reaches the same nodes."""
    status = api.status()
    if any(node["id"] == status["node"] for node in status["nodes"]):
        return f"socket:mobula-{status['node']}"
    return Here.address or "auto"


def check_namespace(namespace: object) -> None:
    if namespace is not None and not isinstance(namespace, str):
        raise TypeError(f"a namespace must be a string, not {namespace!r}")
    if namespace == "":
        raise ValueError("a namespace cannot be empty")


def qualified(name: str, namespace: str | None) -> str:
    """Returns the name that Mobula has for an actor or a placement group."""
    check_namespace(namespace)
    namespace = namespace or context().namespace
    return name if namespace is None else f"{_escaped(namespace)}:{_escaped(name)}"


def unqualified(name: str) -> str:
    return name if context().namespace is None else namespace_and_name(name)[1]


def namespace_and_name(name: str) -> tuple[str | None, str]:
    """Undoes `qualified`."""
    namespace, colon, rest = name.partition(":")
    return (_unescaped(namespace), _unescaped(rest)) if colon else (None, name)


def _escaped(text: str) -> str:
    """A slash would name the child of a supervisor."""
    return text.replace("%", "%25").replace(":", "%3A").replace("/", "%2F")


def _unescaped(text: str) -> str:
    return text.replace("%2F", "/").replace("%3A", ":").replace("%25", "%")


def _of_own_node(key: str) -> Any:
    from ._nodes import own_node

    return own_node()[key]


_ADDRESS_INFO: dict[str, Callable[[], Any]] = {
    "address": own_address,
    "gcs_address": own_address,
    "node_id": lambda: _of_own_node("id"),
    "node_ip_address": lambda: _of_own_node("host"),
    "webui_url": api.dashboard_url,
}


def _start(address: str | None, options: dict[str, Any]) -> None:
    job = options.pop("job_config", None) or JobConfig()
    check_namespace(namespace := options.pop("namespace", None))
    check_namespace(namespace := namespace or job.ray_namespace)
    runtime_env = RuntimeEnv(**options.pop("runtime_env", None) or job.runtime_env or {})
    sys.path += [it for it in job.code_search_path or () if it not in sys.path]
    if options.pop("local_mode", False):
        note(
            "despite `local_mode`, tasks and actors run in processes of their own; `breakpoint()` works there"
        )
    for name in sorted(it for it in MISSING & options.keys() if options[it]):
        raise NotImplementedError(lacks(f"init({name}=)"))
    given = {
        name: it for name, it in options.items() if it is not None and name not in WITHOUT_EFFECT | MISSING
    }
    arguments = {RENAMED.get(name, name): value for name, value in given.items()}
    if env := _env_of({**runtime_env, "py_modules": None}, {}):
        arguments["env"] = env
    modules = [*runtime_env.get("py_modules", ()), *[_alias.MODULE] * _alias.is_installed()]
    if modules:
        arguments["code"] = gathered(modules, arguments.get("code"))
        if arguments["code"].data and runtime_env.get("excludes"):
            note("`excludes` applies only to `working_dir`, and not to the data files of `py_modules`")
    if address == "auto" or (address is None and not arguments.keys() & {"cpus", "gpus", "resources"}):
        address = Here.test_cluster or address
    api.init(_address(address), **arguments)
    Here.address = address
    anonymous = os.urandom(8).hex() if _alias.is_installed() else None
    runtime_env = _merged(json.loads(os.environ.get(JOB_VARIABLE, "{}")), runtime_env)
    flags: Any = {"is_client": _is_for_client(address), "detaches": job.default_actor_lifetime == "detached"}
    enter(Context(namespace or anonymous, runtime_env, **flags))


def _address(address: str | None) -> str | tuple[()]:
    if _is_for_client(address):
        if not (invitation := str(address).removeprefix(CLIENT_PREFIX)).startswith(INVITATION_PREFIX):
            raise ConnectionError(f"Mobula has no server at {address}: put an invitation after `ray://`")
        return invitation
    if address == "auto" and _alias.is_installed() and not place_of((), may_search=True).is_cluster:
        raise ConnectionError("found no cluster: start one with `mobula run -- mobula node`")
    return () if address in (None, "auto") else address


def _is_for_client(address: object) -> bool:
    return isinstance(address, str) and address.startswith(CLIENT_PREFIX)
