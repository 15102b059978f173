"""Ray Core's names for Mobula's tasks and actors: `import mobula.ray as ray`."""

from __future__ import annotations

from functools import partial
from operator import getitem
from types import SimpleNamespace
from typing import Any

from . import api
from ._tasks.actors import actor
from ._tasks.options import COUNT_MAX
from .api import ObjectRef, get, is_initialized, put, shutdown

__all__ = [
    "ObjectRef",
    "available_resources",
    "cancel",
    "cluster_resources",
    "exceptions",
    "get",
    "get_actor",
    "init",
    "is_initialized",
    "kill",
    "put",
    "remote",
    "shutdown",
    "wait",
]

exceptions = SimpleNamespace(
    RayError=api.MobulaError,
    # Tasks raise their own exceptions, without a wrapper.
    RayTaskError=Exception,
    RayActorError=api.ActorDiedError,
    ActorDiedError=api.ActorDiedError,
    GetTimeoutError=api.GetTimeoutError,
    ObjectLostError=api.ObjectLostError,
    TaskCancelledError=api.TaskCancelledError,
    WorkerCrashedError=api.WorkerCrashedError,
)

_RENAMED = {
    "num_cpus": "cpus",
    "num_gpus": "gpus",
    "max_retries": "retries",
    "max_task_retries": "retries",
    "max_restarts": "restarts",
    "max_concurrency": "concurrency",
    "object_store_memory": "store_memory",
}
_WITHOUT_EFFECT = {"include_dashboard", "logging_level", "log_to_driver", "configure_logging"}
_INSTEAD = {
    "data": "`mobula.read_parquet`",
    "lifetime": "`name=`, which keeps an actor until its driver ends",
    "method": "a method that returns a tuple",
    "namespace": "a prefix in the names of actors",
    "nodes": "`mobula.status()`",
    "retry_exceptions": "a loop inside the task",
    "runtime_env": "`env=mobula.Env(...)`",
    "scheduling_strategy": "`labels=` or `resources=`",
    "serve": "`mobula.serving`",
    "train": "`mobula.train.run`",
    "tune": "`mobula.sweep`",
    "util": "`mobula.joblib` for joblib, and `mobula.train.run` for groups of workers",
}
_element = api.task(getitem, name="num_returns")


class _Remote:
    """A task or an actor class that takes Ray's options."""

    def __init__(self, inner: Any, returns: int | str = 1, reuses: bool = False) -> None:
        self._inner, self._returns, self._reuses = inner, returns, reuses

    def remote(self, /, *args: Any, **kwargs: Any) -> Any:
        try:
            result = self._inner.remote(*args, **kwargs)
        except ValueError:
            if not self._reuses:
                raise
            return get_actor(self._inner._options.name)
        if isinstance(result, api.Stream):
            return map(put, result)
        if isinstance(self._returns, int) and self._returns > 1:
            return [_element.remote(result, index) for index in range(self._returns)]
        return result

    def options(self, **options: Any) -> _Remote:
        returns, reuses = (
            options.pop("num_returns", self._returns),
            options.pop("get_if_exists", self._reuses),
        )
        return _Remote(self._inner.options(**_translated(options)), returns, reuses)


def remote(target: Any = None, /, **options: Any) -> Any:
    if target is None:
        return partial(remote, **options)
    return _Remote(actor(target) if isinstance(target, type) else api.task(target)).options(**options)


def init(address: str | None = None, *, ignore_reinit_error: bool = False, **options: Any) -> None:
    if set(options.get("runtime_env") or ()) == {"working_dir"}:
        options["code"] = options.pop("runtime_env")["working_dir"]
    if not (ignore_reinit_error and is_initialized()):
        api.init(() if address in (None, "auto") else address or (), **_translated(options))


def wait(refs: Any, *, num_returns: int = 1, timeout: float | None = None, fetch_local: bool = True) -> Any:
    return api.wait(refs, count=num_returns, timeout=timeout)


def cancel(ref: ObjectRef[Any], *, force: bool = False, recursive: bool = True) -> None:
    """A task that ignores the interrupt is killed after 5 s, with or without `force`."""
    if not recursive:
        raise NotImplementedError("the tasks that a task started are always cancelled with it")
    ref.cancel()


def kill(handle: api.ActorHandle, *, no_restart: bool = True) -> None:
    if not no_restart:
        raise NotImplementedError("a killed actor is not restarted: call `os._exit` in one of its methods")
    api.kill(handle)


def get_actor(name: str) -> api.ActorHandle:
    try:
        return api.lookup(name)
    except LookupError as error:
        raise ValueError(str(error)) from None


def cluster_resources() -> dict[str, float]:
    return _totals(CPU="cpus", memory="memory")


def available_resources() -> dict[str, float]:
    return _totals(CPU="free_cpus", memory="free_memory")


def __getattr__(name: str) -> Any:
    raise AttributeError(_lacks(name))


def _totals(**fields: str) -> dict[str, float]:
    nodes = api.status()["nodes"]
    return {name: float(sum(node[field] for node in nodes)) for name, field in fields.items()}


def _translated(options: dict[str, Any]) -> dict[str, Any]:
    translated = {}
    for name, value in options.items():
        if name in _INSTEAD:
            if value:
                raise NotImplementedError(_lacks(name))
        elif value is not None and name not in _WITHOUT_EFFECT:
            translated[_RENAMED.get(name, name)] = COUNT_MAX if value == -1 else value
    return translated


def _lacks(name: str) -> str:
    return f"mobula.ray has no `{name}`" + (f": use {_INSTEAD[name]}" if name in _INSTEAD else "")
