"""Converts between Ray's nested spaces and the flat parameters of a sweep, which are named by their paths."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from dataclasses import fields
from numbers import Real
from random import Random
from typing import Any

from ...._runtime.annotations import signature_of
from ...._sweeps.bounds import choices
from ...._sweeps.searches import is_plain
from ....sweeps import Grid
from ...train import ScalingConfig
from .sample import Categorical, Domain, Function, Normal, _Number

Path = tuple[Any, ...]


def variables(space: Any, path: Path = ()) -> Iterator[tuple[Path, Domain | Grid]]:
    """Yields the parts of a space that are not constant."""
    if isinstance(space, Domain):
        yield path, space
    elif isinstance(space, dict) and list(space) == ["grid_search"]:
        yield path, Grid(space["grid_search"])
    elif isinstance(space, (list, tuple)):
        for index, part in enumerate(space):
            yield from variables(part, (*path, index))
    elif isinstance(space, (dict, ScalingConfig)):
        for name, part in (space if isinstance(space, dict) else vars(space)).items():
            yield from variables(part, (*path, name))


def constants(space: Mapping[Any, Any], path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yields the plain values of a space, such as numbers and texts, and the numbers of numpy."""
    for name, part in space.items():
        if is_plain(part) or (isinstance(part, Real) and part == part):
            yield (*path, name), part
        elif isinstance(part, dict) and list(part) != ["grid_search"]:
            yield from constants(part, (*path, name))


def bounds(space: Any) -> Iterator[tuple[str, str]]:
    """Yields the name and a description of each distribution. A sweep compares the grids itself."""
    for inner, domain in variables(space):
        if isinstance(domain, Categorical):
            yield name_of(inner), choices(domain.categories).text
        elif isinstance(domain, (_Number, Normal)):
            numbers = [getattr(domain, field.name) for field in fields(domain)]
            yield name_of(inner), type(domain).__name__ + choices([numbers]).text[1:-1]


def filled(space: Any, params: Mapping[Any, Any]) -> Any:
    """Returns a space with the parameters at their paths. What they do not change is shared with it."""
    for path, value in params.items():
        space = _with(space, path, value)
    return space


def copied(value: Any) -> Any:
    """Copies the dictionaries and lists in a value, but not the objects in them."""
    if type(value) is dict:
        return {name: copied(part) for name, part in value.items()}
    return [copied(part) for part in value] if type(value) is list else value


def completed(space: Any, params: Mapping[Path, Any], random: Random) -> dict[Path, Any]:
    """Draws the distributions inside of chosen values, and evaluates the functions of `sample_from`."""
    params = dict(params)
    while unresolved := [(path, *it) for path, value in params.items() for it in variables(value)]:
        for path, inner, variable in unresolved:
            if isinstance(variable, Grid):
                raise ValueError(
                    f"the `grid_search` in {name_of(path)} is inside another choice: use `choice`"
                )
            try:
                value = _evaluated(variable, filled(space, params), random)
            except _Unresolved:
                continue
            params[path] = _with(params[path], inner, value)
            break
        else:
            raise ValueError("the functions of `sample_from` need each other's values")
    return params


def name_of(path: Path) -> str:
    return "/".join(map(str, path))


class _Unresolved(Exception):
    """A function of `sample_from` has asked for a parameter that has no value yet."""


class _Config(dict[Any, Any]):
    """What such a function gets. Earlier releases of Ray passed it as `spec.config`."""

    def __getitem__(self, name: Any) -> Any:
        value = super().__getitem__(name)
        if isinstance(value, Domain):
            raise _Unresolved
        return _Config(value) if isinstance(value, dict) else value

    def get(self, name: Any, default: Any = None, /) -> Any:
        return self[name] if name in self else default

    def __getattr__(self, name: str) -> Any:
        if name not in self and name != "config":
            raise AttributeError(name)
        return self.get(name, self)


def _evaluated(domain: Domain, config: Any, random: Random) -> Any:
    if not isinstance(domain, Function):
        return domain(random)
    return domain.func(_Config(config)) if signature_of(domain.func).parameters else domain.func()


def _with(whole: Any, path: Path, value: Any) -> Any:
    if not path:
        return value
    if isinstance(whole, tuple):
        return tuple(_with(list(whole), path, value))
    changed = copy.copy(whole)
    parts = vars(changed) if isinstance(changed, ScalingConfig) else changed
    part = parts.get(path[0], {}) if isinstance(parts, dict) else parts[path[0]]
    parts[path[0]] = _with(part, path[1:], value)
    return changed
