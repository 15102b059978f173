"""Functions with Ray's options."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import partial, update_wrapper
from typing import Any, NamedTuple

from .. import api
from .._actors.actors import is_generator
from .._runtime.driver import current
from .._runtime.pickling import ATOMS
from .._runtime.signatures import Signature
from .._tasks.functions import RETRIES_DEFAULT
from . import _code, _options
from ._missing import getattr_of, lacks
from ._program import Context, context
from ._refs import started
from ._running import ID_MARK, Call, Task

__getattr__ = getattr_of(__name__)

VARIANTS_MAX = 64


class _Prepared(NamedTuple):
    """The translated options of a function, which depend on the context of its caller."""

    caller: Context
    remote: Callable[..., Any]
    call: Call
    pickled: bytes
    retries: int
    is_plain: bool

    def submit(self, args: Any, kwargs: dict[str, Any]) -> Any:
        """The id of the task is that of its reference, and is needed before that exists."""
        session = current()
        identity, number = key = session.identity, next(session.numbers)
        ref = self.remote(*args, self.pickled + identity + number.to_bytes(8, "big") + ID_MARK, **kwargs)
        ref._key = key
        return ref


class RemoteFunction:
    """What `ray.remote` makes of a function."""

    def __init__(self, function: Callable[..., Any], options: Mapping[str, Any], task: Any = None) -> None:
        update_wrapper(self, function, updated=())
        name = getattr(function, "__name__", type(function).__name__)
        self._function, self._function_name = function, f"{getattr(function, '__module__', None)}.{name}"
        self._options = self._default_options = _options.checked(options, _options.OF_FUNCTIONS)
        self._task: tuple[Any, Signature] = task or (
            api.task(Task(function, name)),
            Signature.of(function, name),
        )
        self._prepared: _Prepared | None = None
        # Some libraries call `options` for every task.
        self._variants: dict[object, RemoteFunction] = {}

    def remote(self, /, *args: Any, **kwargs: Any) -> Any:
        """Starts a task, and returns a reference, a list of them or a generator, as `num_returns` says."""
        self._task[1].check(args, kwargs)
        prepared, caller = self._prepared, context()
        if prepared is None or prepared.caller is not caller:
            prepared = self._prepared = self._prepare(caller)
        if prepared.is_plain:
            return started(prepared.submit(args, kwargs))
        remote = partial(lambda **more: prepared.submit(args, more), **kwargs)
        return _options.results(remote, prepared.call, self._options, prepared.retries)

    def options(self, **options: Any) -> RemoteFunction:
        """Returns the same function with other options."""
        key = repr(options) if ATOMS.issuperset(map(type, options.values())) else None
        if (variant := self._variants.get(key)) is None:
            variant = RemoteFunction(self._function, {**self._options, **options}, self._task)
            if key is not None and len(self._variants) < VARIANTS_MAX:
                self._variants[key] = variant
        return variant

    def bind(self, *args: Any, **kwargs: Any) -> Any:
        raise NotImplementedError(lacks("dag"))

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        raise TypeError(f"a remote function is called with `{self._task[1].name}.remote(...)`")

    def _remote(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """The older form of `options(...).remote(...)`."""
        return self.options(**options).remote(*args or (), **kwargs or {})

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_prepared": None, "_variants": {}}

    def _prepare(self, caller: Context) -> _Prepared:
        native, own = _options.translated(self._options, caller, cpus=1)
        _code.store(self._task[0]._code)
        default = int(os.environ.get("RAY_TASK_MAX_RETRIES", RETRIES_DEFAULT))
        retries = native.setdefault("retries", _options.count_of(default))
        call = _options.call_of(self._options, retries, is_generator=is_generator(self._function))
        # From three retries on, Mobula gives a task up after that many crashes, which is one attempt less.
        native["retries"] = _options.count_of(retries + (retries >= RETRIES_DEFAULT))
        task = self._task[0].options(**native, name=self._options.get("name") or None)
        return _Prepared(
            caller,
            task.remote,
            call,
            _options.pickled(own, call),
            retries,
            call.returns is None and not call.retries and not _options.is_quiet(),
        )
