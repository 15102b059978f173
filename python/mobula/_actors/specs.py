"""What it takes to start an actor: its class, its options and the arguments of its constructor."""

from __future__ import annotations

import inspect
import os
from collections.abc import Mapping
from typing import Any

from .._runtime.frames import Request
from .._runtime.options import Options
from .._runtime.session import Handle, Session
from .._runtime.signatures import parameters_of_method
from .._runtime.submit import Code, Submitter
from .handles import Description, is_generator
from .resident import Construction, KeepsState
from .state import has_stored_methods


class ActorCode(Code):
    """A class, and what its methods say about it."""

    def __init__(self, target: type) -> None:
        super().__init__(target)
        special = {"__call__", *getattr(target, "__mobula_methods__", ())}
        members = inspect.getmembers(target, callable)
        methods = {name: it for name, it in members if not name.startswith("__") or name in special}
        self.generators = {name: is_generator(method) for name, method in methods.items()}
        self.parameters = {name: parameters_of_method(target, name) for name in methods}
        self.is_async = any(_is_async(method) for method in methods.values())
        self.has_stored_methods = has_stored_methods(target)


class ActorSpec:
    """An actor that is yet to be started, as a child of `mobula.supervise`. `Class.spec(...)` makes one."""

    def __init__(
        self,
        code: ActorCode,
        options: Options,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        variables: Mapping[str, str] | None = None,
    ) -> None:
        code.signature.check(args, kwargs)
        if options.expire_after is not None or options.journal:
            option = "journal" if options.journal else "expire_after"
            raise ValueError(f"only keys can have the option `{option}`: use `{code.name}.keyed(key)`")
        self._code, self._options, self._args, self._kwargs = code, options, args, kwargs
        self._variables = variables or {}
        self._keeps_state = options.checkpoint or code.has_stored_methods
        if self._keeps_state and options.concurrency > 1 and not code.is_async:
            why = "the state of an actor cannot be stored while its threads change it"
            raise ValueError(f"{why}: give {code.name} `async` methods, or `concurrency=1`")

    def __repr__(self) -> str:
        return f"ActorSpec({self._code.name})"

    def _how_state_is_kept(self) -> KeepsState:
        return "periodically" if self._options.checkpoint else self._keeps_state

    def _describe(self, address: bytes | None) -> Description:
        code, options = self._code, self._options
        return Description(
            key=os.urandom(8),
            name=code.name,
            methods=code.generators,
            retries=options.retries,
            is_concurrent=options.concurrency > 1 or code.is_async,
            concurrency=options.concurrency,
            parameters=code.parameters,
            notes=getattr(code.target, "__mobula_notes__", None),
            address=address,
        )

    def _store(self, session: Session, actor: Description, can_restart: bool) -> list[Handle]:
        """Returns the handle of its options, followed by the inputs of its constructor."""
        role = "concurrent_actor" if actor.is_concurrent else "actor"
        submitter = Submitter(Request.SPAWN, actor.name, self._options, role)
        code, digest = self._code.store(session)
        target = Construction(
            digest=digest,
            key=actor.key,
            concurrency=actor.concurrency,
            is_async=self._code.is_async,
            keeps_state=self._how_state_is_kept(),
            can_restart=can_restart,
            variables=self._variables,
            has_cores=self._options.cpus > 0,
            description=actor,
        )
        return [submitter.plan(session), *submitter.store_constructor(code, target, self._args, self._kwargs)]


def _is_async(method: Any) -> bool:
    return inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)
