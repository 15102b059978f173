"""Classes whose instances live in processes of their own."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Generic, Protocol, overload

from .._runtime.hints import P, T
from .._runtime.objects import ObjectRef
from .._runtime.options import OF_ACTORS, ActorOptions, Options
from .._runtime.reservations import Layout
from .groups import GroupClass
from .handles import ActorHandle as ActorHandle
from .handles import ActorMethod as ActorMethod
from .handles import Description as Description
from .handles import is_generator as is_generator
from .handles import request_state
from .keyed import KeyedHandle, Keys
from .specs import ActorCode, ActorSpec
from .supervisors import Rules, start
from .supervisors import kill as kill
from .supervisors import lookup as lookup

if TYPE_CHECKING:
    from typing_extensions import Unpack

ASYNC_CONCURRENCY_DEFAULT = 1000


class ActorClass(Generic[P, T]):
    """A class with `.remote()`. Calling it directly makes an ordinary instance."""

    def __init__(self, code: ActorCode, options: Options) -> None:
        update_wrapper(self, code.target, updated=())
        self._code, self._options = code, options
        self._keys: Keys | None = None

    # References can stand for arguments of any type, so calls with one are not checked.
    @overload
    def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> ActorHandle: ...
    @overload
    def remote(self, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> ActorHandle: ...
    @overload
    def remote(self, a: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> ActorHandle: ...
    @overload
    def remote(self, a: Any, b: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> ActorHandle: ...
    @overload
    def remote(
        self, a: Any, b: Any, c: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any
    ) -> ActorHandle: ...
    def remote(self, /, *args: Any, **kwargs: Any) -> ActorHandle:
        """Starts an actor. If its constructor fails, its calls raise that exception.

        For a detached actor, this waits for the constructor and raises its exception. Raises `TypeError` if
        the arguments do not fit the constructor, and `ValueError` if the actor's name is taken.
        """
        spec = ActorSpec(self._code, self._options, args, kwargs)
        child = (self._options.name or self._code.name).replace("/", " ")
        return start({child: spec}, Rules.of(spec), self._options, lambda handles: handles[child])

    def spec(self, /, *args: Any, **kwargs: Any) -> ActorSpec:
        """Describes an actor with these arguments, as a child for `mobula.supervise`."""
        return ActorSpec(self._code, self._options, args, kwargs)

    def group(self, count: int, *, layout: Layout = "pack") -> GroupClass:
        """Describes `count` actors that are placed all or none, and restarted together.

            workers = Trainer.options(gpus=2, restarts=3).group(8).remote(config)
            losses = mobula.get(workers.step.remote(mobula.each(batches)))

        `layout` is that of `mobula.reserve`. With the option `within`, that reservation is used instead.
        """
        return GroupClass(self._code, self._options, count, layout)

    def keyed(self, key: str) -> KeyedHandle:
        """Returns the handle of the one actor of this class and key in the cluster.

            Cart.keyed("anna").add.remote("tea")

        It starts with its first call, and its state is kept on two nodes or in the journal. The constructor
        gets the key if it has a parameter. Raises `ValueError` for options that keyed actors cannot have.

        Without the option `keyspace`, calls raise `MobulaError` if another module has written the key, or if
        the class is that of a script and the node is not private.
        """
        return KeyedHandle(self._all_keys(), key)

    def options(self, **options: Unpack[ActorOptions]) -> ActorClass[P, T]:
        """Returns the same class with other options."""
        return ActorClass(self._code, self._options.updated(OF_ACTORS, options))

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        instance: T = self._code.target(*args, **kwargs)
        return instance

    def __getattr__(self, name: str) -> Any:
        """Methods refer to constants of their class by its name, which now means this object."""
        if name == "_code" or name.startswith("__"):
            raise AttributeError(name)
        return getattr(self._code.target, name)

    def __mro_entries__(self, bases: object) -> tuple[type]:
        return (self._code.target,)

    def _all_keys(self) -> Keys:
        if self._keys is None:
            self._keys = Keys(self._code, self._options)
        return self._keys


def list_keys(cls: ActorClass[Any, Any]) -> list[str]:
    """Returns the keys of a class that have a state, in their order, without starting their actors.

        for customer in mobula.list_keys(Cart):
            print(customer, mobula.get(Cart.keyed(customer).total.remote()))

    Raises `MobulaError` if no lasting node runs Python actors, or if this node lacks the right `checkpoint`.
    """
    if not isinstance(cls, ActorClass):
        raise TypeError(f"`list_keys` takes a class with `@mobula.actor`, not {cls!r}")
    return cls._all_keys().listed()


def state_of(actor: ActorHandle | KeyedHandle) -> ObjectRef[Any]:
    """Asks an actor or a key for a copy of its attributes, or for the result of its `__getstate__`.

        print(mobula.get(mobula.state_of(Cart.keyed("anna"))))      # {'items': ['tea']}

    It waits its turn like any call, and changes nothing. The result is None for a key without a state.
    Raises `TypeError` for anything but a handle, and `get` raises `SerializationError` if the state cannot
    be pickled.
    """
    if isinstance(actor, KeyedHandle):
        return actor._mobula_keys.state(actor._mobula_key)
    if not isinstance(actor, ActorHandle):
        raise TypeError(f"`state_of` takes the handle of an actor or a key, not {actor!r}")
    return request_state(actor)


class ActorDecorator(Protocol):
    """What `mobula.actor` returns for options without a class."""

    def __call__(self, cls: Callable[P, T], /) -> ActorClass[P, T]: ...


@overload
def actor(cls: Callable[P, T], /, **options: Unpack[ActorOptions]) -> ActorClass[P, T]: ...
@overload
def actor(cls: None = None, /, **options: Unpack[ActorOptions]) -> ActorDecorator: ...
def actor(cls: Any = None, /, **options: Any) -> Any:
    """Makes a class an actor: `@mobula.actor`, or `@mobula.actor(restarts=5)`.

    `Class.remote(...)` then starts an instance in a process of its own. The options are:

    - `cpus`, `gpus`, `memory`, `labels`, `resources`, `env`, `priority` and the options that choose a node:
      as for `mobula.task`, except that `cpus` is 0 by default. For example, `gpus=2` gives the actor two
      GPUs.
    - `restarts`: how often the actor is restarted after a crash of its process, by default never.
    - `period`: the seconds within which restarts are counted, by default the actor's whole life.
    - `checkpoint=True`: a restarted actor gets its earlier state. The default is then 5 restarts in 60 s.
    - `name`: lets `mobula.lookup` find the actor.
    - `detached=True`: lets the actor outlive this program.
    - `retries`: further attempts for a call during which the actor has died, by default none.
    - `concurrency`: how many calls run at a time. The default is 1, or 1,000 with `async` methods.
    - `expire_after`: the seconds after its last successful call at which a key is deleted, by default never.
    - `journal=True`: the keys of the class are stored in the journal of the nodes, and survive a full stop.
    - `keyspace`: the name under which its keys are stored, by default its `name`, or else that of the class.
      In a cluster, a class of a script needs one of these two options.
    """
    if cls is None:
        return partial(actor, **options)
    if not isinstance(cls, type):
        raise TypeError(f"`mobula.actor` takes a class, not {cls!r}: use `mobula.task` for a function")
    code = ActorCode(cls)
    defaults = Options(concurrency=ASYNC_CONCURRENCY_DEFAULT if code.is_async else 1)
    return ActorClass(code, defaults.updated(OF_ACTORS, options))
