"""The caller's side of an actor for each key. `key_host.py` is that of the worker."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from typing import Any

from .._runtime import features
from .._runtime.driver import current
from .._runtime.frames import Request, frame
from .._runtime.objects import ObjectRef, store
from .._runtime.options import Options
from .._runtime.pickling import plain_text
from .._runtime.session import Handle, Session
from .._runtime.signatures import Signature
from .._runtime.submit import Mode, Submitter
from . import keyspaces
from .specs import ActorCode

# Of the keyspace and the key together.
KEY_BYTES_MAX = 254
# The other options would say where one process runs, or how it is supervised.
ALLOWED = {
    "name",
    "env",
    "retries",
    "checkpoint",
    "restarts",
    "period",
    "concurrency",
    "expire_after",
    "journal",
    "keyspace",
}
# How often a call with an idempotency key is repeated after its node or its process has ended.
ONCE_RETRIES = 5


class Keys:
    """What all keys of a class share in one process."""

    #: The module whose states it may get. It is None with a stated keyspace, and in old pickles.
    origin: str | None = None
    #: Whether it is for a class of a script that states no keyspace. It is not pickled.
    needs_private_node = False
    has_journal = False
    is_periodic = False

    def __init__(self, code: ActorCode, options: Options) -> None:
        defaults = Options()._asdict()
        refused = [
            it for it, value in options._asdict().items() if it not in ALLOWED and value != defaults[it]
        ]
        if refused:
            why = "the keys of a node share one process, which every driver can reach"
            raise ValueError(f"keyed actors cannot have the option `{refused[0]}`: {why}")
        self.code, self.options = code, Options(retries=options.retries, env=options.env)
        self.has_journal = options.journal
        self.is_periodic = options.checkpoint
        stated_name = options.keyspace or options.name
        self.name: str = stated_name or code.target.__qualname__
        if not stated_name:
            self.origin = keyspaces.origin_of(code.target)
            self.needs_private_node = keyspaces.is_of_script(code.target)
        self.expiry_ms = () if options.expire_after is None else (round(options.expire_after * 1_000),)
        self.takes_key = _accepts(code.signature, "key")
        if not self.takes_key and not _accepts(code.signature):
            raise TypeError(f"the constructor of the keyed actor {code.name} can take only its key")
        #: By the name of a method and the number of its retries.
        self.methods: dict[tuple[str, int], tuple[Submitter, Signature]] = {}
        self.router: Handle | None = None

    def call(self, key: str, method: str, /, *args: Any, **kwargs: Any) -> ObjectRef[Any]:
        submitter, signature = self._method(method, self.options.retries)
        signature.check(args, kwargs)
        return self._submit(submitter, key, plain_text(method), args, kwargs)

    def call_once(self, key: str, method: str, id: str, /, *args: Any, **kwargs: Any) -> ObjectRef[Any]:
        from .once import identify

        submitter, signature = self._method(method, max(self.options.retries, ONCE_RETRIES))
        signature.check(args, kwargs)
        once = identify(id, method, signature, args, kwargs)
        return self._submit(submitter, key, plain_text(method), args, kwargs, once)

    def state(self, key: str) -> ObjectRef[Any]:
        submitter = Submitter(Request.CALL, f"the state of {self.code.name}", self.options)
        return self._submit(submitter, key, None, (), {})

    def listed(self) -> list[str]:
        session = self._session()
        if self.has_journal:
            features.ask(session, "keys", {"switch": self.name})
        keys: list[str] = features.ask(session, "keys", {"list": f"{self.name}/"})
        return keys

    def kill(self, key: str) -> None:
        features.ask(self._session(), "keys", {"kill": f"{self.name}/{key}"})

    def __getstate__(self) -> dict[str, Any]:
        """A handle is checked before it leaves its script, since nobody can add an option to a stored one."""
        if self.needs_private_node and Session.current is not None:
            keyspaces.check_script(self.name, Session.current)
        state: dict[str, Any] = {**vars(self), "methods": {}, "router": None}
        state.pop("needs_private_node", None)
        return state

    def _session(self) -> Session:
        session = current()
        if self.needs_private_node:
            keyspaces.check_script(self.name, session)
        return session

    def _method(self, method: str, retries: int) -> tuple[Submitter, Signature]:
        if (method, retries) not in self.methods:
            name = f"{self.code.name}.{method}"
            submitter = Submitter(Request.CALL, name, self.options._replace(retries=retries))
            self.methods[method, retries] = submitter, Signature(name, self.code.parameters[method])
        return self.methods[method, retries]

    def _submit(
        self,
        submitter: Submitter,
        key: str,
        method: str | None,
        args: Sequence[Any],
        kwargs: dict[str, Any],
        once: list[str] | None = None,
    ) -> ObjectRef[Any]:
        session = self._session()
        code, digest = self.code.store(session)
        address = f"{self.name}/{key}"
        if self.has_journal or once:
            address += "\0" + json.dumps({"journal": self.name if self.has_journal else None, "once": once})
        stored_key = store(session, ([address.encode()], ()))
        # None stands for periodic checkpoints, since a host of release 0.6.0 takes no further option.
        is_once = True if once else None if self.is_periodic else False
        options = *(self.expiry_ms or (0,)), self.origin, is_once
        target = digest, method, (key,) if self.takes_key else (), *options
        router = self._router(session, submitter)
        handle = submitter.submit(router, Mode.KEYED, target, args, kwargs, code, stored_key)
        return ObjectRef(handle, submitter.name)

    def _router(self, session: Session, submitter: Submitter) -> Handle:
        router = self.router
        if router is None or router.session is not session:
            router = Handle(session)
            session.writer.send(frame(Request.KEYS, router.number, argument=submitter.plan(session).number))
            self.router = router
        return router


class KeyedMethod:
    """A method of a keyed actor. `.remote(...)` queues a call and returns its `ObjectRef`."""

    def __init__(self, keys: Keys, key: str, name: str) -> None:
        self._name = name
        self.remote = partial(keys.call, key, name)
        self._keys, self._key = keys, key

    def call_once(self, key: str, /, *args: Any, **kwargs: Any) -> Any:
        """Takes effect once, however often it is called with this idempotency key within 24 hours.

            items = Cart.keyed("anna").add.call_once("order-7", "tea")

        It returns the result once that is stored with the state, and each repeat gets the same. While nodes
        fail, it repeats the call by itself. Raises `EntityFailed` if the method has raised an exception, and
        then nothing is stored. Raises `EntityError` if the key was used for another call, if the result
        cannot be stored, or after 30 s without an answer.
        """
        from .once import wait

        return wait(self._keys.call_once(self._key, self._name, key, *args, **kwargs))

    async def call_once_async(self, key: str, /, *args: Any, **kwargs: Any) -> Any:
        """Like `call_once`, for coroutines."""
        from .once import wait_async

        return await wait_async(self._keys.call_once(self._key, self._name, key, *args, **kwargs))

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        raise TypeError(f"the methods of an actor are called with `.{self._name}.remote(...)`")


class KeyedHandle:
    """The actor of one key. Any process can make such a handle, and it keeps nothing alive."""

    def __init__(self, keys: Keys, key: str) -> None:
        if not isinstance(key, str):
            raise TypeError(f"a key must be a string, not {key!r}")
        if "\0" in key or len(f"{keys.name}{key}".encode()) > KEY_BYTES_MAX:
            limit = KEY_BYTES_MAX - len(keys.name.encode())
            raise ValueError(f"a key of {keys.name} can have up to {limit} bytes and no NUL, unlike {key!r}")
        self._mobula_keys, self._mobula_key = keys, key

    def __getattr__(self, name: str) -> KeyedMethod:
        code = self._mobula_keys.code
        if name not in code.generators:
            raise AttributeError(f"the actor {code.name} has no method {name!r}")
        if code.generators[name]:
            raise TypeError(f"a keyed actor cannot stream, because it may move: let {name} return a list")
        return KeyedMethod(self._mobula_keys, self._mobula_key, name)

    def __dir__(self) -> list[str]:
        return list(self._mobula_keys.code.generators)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeyedHandle) and repr(self) == repr(other)

    def __hash__(self) -> int:
        return hash(repr(self))

    def __repr__(self) -> str:
        return f"{self._mobula_keys.name}.keyed({self._mobula_key!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return KeyedHandle, (self._mobula_keys, self._mobula_key)


def _accepts(signature: Signature, *args: Any) -> bool:
    try:
        signature.check(args, {})
    except TypeError:
        return False
    return True
