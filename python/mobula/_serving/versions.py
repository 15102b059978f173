"""What a script sends to its node as a version of a service."""

from __future__ import annotations

import inspect
import os
import shlex
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple

from .._runtime import parcel
from .._runtime.annotations import annotations_of, signature_of
from .._runtime.environment import pack_code
from .._runtime.session import Session
from .._runtime.signatures import Signature
from .applications import Sent, is_application
from .files import ClassFile
from .internal import TOKEN_VARIABLE, Internal, SentClass, TokenOfReplica
from .methods import resolved
from .replica import public_methods

#: A class or an ASGI application, or `"FILE.py:NAME"` or `"MODULE:NAME"` for one of them.
Target = type | Callable[[Any, Any, Any], Awaitable[None]] | str
Command = str | Sequence[str | int | os.PathLike[str]]


class Version(NamedTuple):
    #: The default name of the service.
    name: str
    #: `Class`, `Asgi` or `Model`.
    interface: str
    code: SentClass | ClassFile | Sent | Internal | None
    command: Sequence[str] = ()
    #: Secrets for the environment of the replicas, which must not be part of the pickle.
    variables: Mapping[str, str] = {}
    #: The names of the arguments that its constructor gets.
    arguments: Sequence[str] = ()

    @classmethod
    def of(cls, target: Target, args: Sequence[Any], kwargs: Mapping[str, Any] | None) -> Version:
        if isinstance(target, str):
            source, _, name = target.rpartition(":")
            if not source or not name or args or kwargs:
                raise ValueError(
                    'name a file like "shop.py:app", and pass the class itself to give it arguments'
                )
            return cls.of_file(ClassFile.read(source, name))
        if is_application(target) and not args and not kwargs:
            name = getattr(target, "__name__", type(target).__name__)
            return cls(name, "Asgi", Sent(target, name))
        if not isinstance(target, type):
            remedy = "leave out `@mobula.actor`, and pass its arguments as `args=`"
            raise TypeError(f"a service needs a plain class or an ASGI application, not {target!r}: {remedy}")
        Signature.of(target, target.__name__).check(args, kwargs or {})
        code = target, args, kwargs or {}, _annotations(target)
        return cls(
            target.__name__, "Class", code, arguments=[*_positional(target, len(args)), *(kwargs or ())]
        )

    @classmethod
    def of_file(cls, file: ClassFile) -> Version:
        is_common = file.name in ("app", "application")
        name = os.path.basename(file.source).removesuffix(".py") if is_common else file.name
        return cls(name, file.interface(), file, arguments=[it for it, _ in file.arguments])

    @classmethod
    def of_command(cls, command: Command) -> Version:
        words = shlex.split(command) if isinstance(command, str) else [str(word) for word in command]
        return cls("llm", "Model", None, words)

    def as_internal(self, token: str) -> Version:
        if self.interface != "Class" or not isinstance(self.code, tuple) or isinstance(self.code, Internal):
            raise TypeError("an internal service needs a class, and no application")
        return self._replace(code=Internal(self.code, TokenOfReplica()), variables={TOKEN_VARIABLE: token})

    def pack(self, session: Session) -> bytes:
        setup = session.setup
        if isinstance(file := self.code.code if isinstance(self.code, Internal) else self.code, ClassFile):
            # Variables are sent to a cluster that lies wholly on this machine, where the files are at hand.
            is_remote = setup.variables is None and not session.is_private
            modules = pack_code(file.folder) if is_remote else b""
            setup = setup._replace(path=[file.folder, *setup.path], code=modules or setup.code)
        return parcel.pack(self.code, self.name, setup)


def _positional(kind: type, count: int) -> list[str]:
    """The names of the first parameters of a constructor."""
    try:
        return list(signature_of(kind).parameters)[:count]
    except (TypeError, ValueError):
        return []


def _annotations(kind: type) -> dict[str, dict[str, Any]]:
    """Annotations that are texts refer to names of this script, which a replica does not have."""
    found = {}
    for name in public_methods(kind):
        function = inspect.unwrap(getattr(kind, name))
        texts = {it: text for it, text in annotations_of(function).items() if type(text) is str}
        types = {it: resolved(text, function) for it, text in texts.items()}
        # What cannot be resolved stays a text, so that `@deployment` can report it.
        if known := {it: kind for it, kind in types.items() if kind is not Any or texts[it].endswith("Any")}:
            found[name] = known
    return found
