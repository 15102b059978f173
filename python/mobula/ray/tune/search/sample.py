"""The distributions of a search space."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from random import Random
from typing import Any, Callable

from ..._missing import getattr_of

__getattr__ = getattr_of(__name__)


class Domain:
    """The values of a parameter. Like a distribution of `mobula.sweep`, it is called to draw one."""

    def sample(self) -> Any:
        """Draws a value."""
        return self(Random())

    def __call__(self, random: Random) -> Any:
        raise NotImplementedError


@dataclass
class Float(Domain):
    """A number between two bounds, which is a multiple of `q` if that is given."""

    lower: float
    upper: float
    is_log: bool = False
    q: float | None = None

    def __post_init__(self) -> None:
        if self.is_log and self.lower <= 0:
            raise ValueError(
                f"the bounds of a logarithmic distribution must be positive, unlike {self.lower}"
            )
        if self.q is not None and self.q <= 0:
            raise ValueError(f"`q` must be positive, not {self.q}")
        if self._bounds()[0] > self._bounds()[1]:
            raise ValueError(f"{self} has no values")

    def __call__(self, random: Random) -> Any:
        if self.is_log:
            return self._nearest(math.exp(random.uniform(math.log(self.lower), math.log(self.upper))))
        return self._nearest(random.uniform(self.lower, self.upper))

    def _bounds(self) -> tuple[Any, Any]:
        """Returns the least and the greatest value."""
        if self.q is None:
            return self.lower, self.upper
        # A quotient such as 0.3 / 0.1 is not quite whole.
        first, last = math.ceil(round(self.lower / self.q, 9)), math.floor(round(self.upper / self.q, 9))
        return first * self.q, last * self.q

    def _nearest(self, value: float) -> Any:
        least, greatest = self._bounds()
        return float(min(max(_rounded(value, self.q), least), greatest))


class Integer(Float):
    """A whole number. As in Ray, `upper` is left out unless there is a `q` above 1."""

    def _bounds(self) -> tuple[Any, Any]:
        return (self.lower, self.upper - 1) if self.q in (None, 1) else super()._bounds()

    def _nearest(self, value: float) -> Any:
        return int(super()._nearest(math.floor(value) if self.q in (None, 1) else value))


@dataclass
class Normal(Domain):
    mean: float
    sd: float
    q: float | None = None

    def __call__(self, random: Random) -> float:
        return _rounded(random.gauss(self.mean, self.sd), self.q)


@dataclass
class Categorical(Domain):
    categories: list[Any]

    def __call__(self, random: Random) -> Any:
        return random.choice(self.categories)


@dataclass
class Function(Domain):
    func: Callable[..., Any]

    def __call__(self, random: Random) -> Function:
        """It is evaluated once the other parameters have been drawn."""
        return self


def uniform(lower: float, upper: float) -> Float:
    """A number that is drawn evenly from between the bounds."""
    return Float(lower, upper)


def quniform(lower: float, upper: float, q: float) -> Float:
    """Like `uniform`, and rounded to a multiple of `q`."""
    return Float(lower, upper, q=q)


def loguniform(lower: float, upper: float, base: float = 10) -> Float:
    """A number between positive bounds, with every order of magnitude equally likely in any `base`."""
    return Float(lower, upper, is_log=True)


def qloguniform(lower: float, upper: float, q: float, base: float = 10) -> Float:
    """Like `loguniform`, and rounded to a multiple of `q`."""
    return Float(lower, upper, is_log=True, q=q)


def randint(lower: int, upper: int) -> Integer:
    """A whole number from `lower` on and below `upper`."""
    return Integer(lower, upper)


def qrandint(lower: int, upper: int, q: int = 1) -> Integer:
    """Like `randint`, and rounded to a multiple of `q`, which can give `upper`."""
    return Integer(lower, upper, q=q)


def lograndint(lower: int, upper: int, base: float = 10) -> Integer:
    """Like `randint`, with every order of magnitude equally likely."""
    return Integer(lower, upper, is_log=True)


def qlograndint(lower: int, upper: int, q: int, base: float = 10) -> Integer:
    """Like `lograndint`, and rounded to a multiple of `q`, which can give `upper`."""
    return Integer(lower, upper, is_log=True, q=q)


def randn(mean: float = 0.0, sd: float = 1.0) -> Normal:
    """A number from a normal distribution."""
    return Normal(mean, sd)


def qrandn(mean: float, sd: float, q: float) -> Normal:
    """Like `randn`, and rounded to a multiple of `q`."""
    return Normal(mean, sd, q)


def choice(categories: Iterable[Any]) -> Categorical:
    """One of these values."""
    return Categorical(list(categories))


def sample_from(func: Callable[..., Any]) -> Function:
    """What a function returns. It can take the other parameters, as `config["a"]` or `spec.config.a`."""
    return Function(func)


def grid_search(values: Iterable[Any]) -> dict[str, list[Any]]:
    """Each of these values, in all combinations with the other grids, for each of `num_samples`."""
    return {"grid_search": list(values)}


def _rounded(value: float, q: float | None) -> float:
    return value if q is None else round(value / q) * q
