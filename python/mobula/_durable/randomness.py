"""Random values that are the same in each replay: those of `flow`, `uuid.uuid4` and `random`.

The values between two steps come from one recorded seed, and each library has a series of its own. So a
deploy that draws one more value changes none after the next step, and a library that draws only at its first
use in a process changes none of the program's.
"""

from __future__ import annotations

import os
import random
import sys
import uuid
from collections import Counter
from collections.abc import Callable, Iterable
from functools import wraps
from hashlib import shake_256
from types import FrameType, ModuleType
from typing import TYPE_CHECKING, Any

from . import locations
from .loop import running_owner

if TYPE_CHECKING:
    from .._runtime.features import Serialized

SEED_BYTES = 16
OWN_CODE = ""


class Draws:
    """The random values of one run of a workflow's code."""

    def __init__(
        self,
        seeds: Iterable[tuple[int, str]],
        next_step: Callable[[], int],
        record: Callable[[Serialized], None],
    ) -> None:
        self._seeds, self._next_step, self._record = dict(seeds), next_step, record
        self._step, self._counts, self._generators = 0, Counter[str](), dict[str, random.Random]()
        #: What the code has chosen with `random.seed`, which holds from then on.
        self.seeded: random.Random | None = None

    def bytes(self, series: str, count: int) -> bytes:
        seed = self._seed()
        self._counts[series] += 1
        return shake_256(f"{seed}/{series}/{self._counts[series]}".encode()).digest(count)

    def generator(self, series: str) -> random.Random:
        seed = self._seed()
        if series not in self._generators:
            self._generators[series] = random.Random(f"{seed}/{series}")
        return self._generators[series]

    def _seed(self) -> str:
        if (step := self._next_step()) != self._step:
            self._step = step
            self._counts.clear()
            self._generators.clear()
        if step not in self._seeds:
            self._seeds[step] = os.urandom(SEED_BYTES).hex()
            self._record({"Seed": {"step": step, "seed": self._seeds[step]}})
        return self._seeds[step]


def make_randomness_repeatable() -> None:
    """Outside the code of workflows, `uuid` and `random` do what they did."""
    vars(uuid)["os"] = _OsOfUuid("os")
    functions = {name: getattr(random, name) for name in random.__all__}
    replaced = {
        id(function): _from_draws(name, function)
        for name, function in functions.items()
        if isinstance(getattr(function, "__self__", None), random.Random)
    }
    # In a crash test, the program has already run its `from random import choice`.
    modules = [it for it in list(sys.modules.values()) if type(it) is ModuleType]
    for module in [random, *filter(_is_own, modules)]:
        names = vars(module)
        names.update({name: replaced[id(it)] for name, it in names.items() if id(it) in replaced})


class _OsOfUuid(ModuleType):
    """Replacing `uuid4` itself would miss the classes that have it as the default of a field."""

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def urandom(self, count: int) -> bytes:
        if (owner := running_owner()) is None:
            return os.urandom(count)
        return owner.draws.bytes(_series_of(sys._getframe(2)), count)


def _from_draws(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def draw(*args: Any, **options: Any) -> Any:
        if (owner := running_owner()) is None:
            return function(*args, **options)
        draws = owner.draws
        if name in ("seed", "setstate"):
            # Without an argument, it would take its seed from the operating system.
            has_seed = any(it is not None for it in (*args[:1], options.get("a"), options.get("state")))
            draws.seeded = random.Random() if has_seed else None
            if not has_seed:
                return None
        generator = draws.seeded or draws.generator(_series_of(sys._getframe(1)))
        return getattr(generator, name)(*args, **options)

    # Pickle finds a function by these names.
    draw.__module__, draw.__qualname__ = "random", name
    return draw


def _series_of(caller: FrameType) -> str:
    if not locations.is_library(caller.f_code.co_filename):
        return OWN_CODE
    return str(caller.f_globals.get("__name__", "")).partition(".")[0]


def _is_own(module: ModuleType) -> bool:
    file = vars(module).get("__file__")
    return isinstance(file, str) and not locations.is_library(file)
