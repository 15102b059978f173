"""The distributions of a search space.

Annotations are evaluated here, because FLAML takes the type of a domain from that of `is_valid`.
"""

import math
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from importlib import import_module
from numbers import Integral
from random import Random
from typing import Any, ClassVar

from ..._missing import getattr_of

__getattr__ = getattr_of(__name__)


class Sampler:
    """Says how the values of a domain are spread. Libraries read that to convert a space."""


class Uniform(Sampler):
    def __str__(self) -> str:
        return "Uniform"


class LogUniform(Sampler):
    def __str__(self) -> str:
        return "LogUniform"


@dataclass
class Quantized(Sampler):
    """The values of another sampler, rounded to multiples of `q`."""

    sampler: Sampler
    q: float

    def get_sampler(self) -> Sampler:
        return self.sampler


class Domain:
    """The values of a parameter. Like a distribution of `mobula.sweep`, it is called to draw one."""

    default_sampler_cls: ClassVar[type[Sampler]] = Sampler

    @property
    def sampler(self) -> Sampler:
        return self.default_sampler_cls()

    def get_sampler(self) -> Sampler:
        return self.sampler

    def sample(self, config: Any = None, size: int = 1, random_state: Any = None) -> Any:
        """Draws a value, or a list of `size` values. `random_state` is a seed or a generator of NumPy."""
        from ._spaces import _evaluated

        random = _random_of(random_state)
        values = [_evaluated(self, config or {}, random) for _ in range(size)]
        return values[0] if size == 1 else values

    def cast(self, value: Any) -> Any:
        """Converts a value to the type of the domain."""
        return value

    def is_valid(self, value: Any) -> bool:
        """Whether a search can begin with this value."""
        return True

    def __call__(self, random: Random) -> Any:
        raise NotImplementedError


@dataclass
class _Number(Domain):
    """A number between two bounds, which is a multiple of `q` if that is given."""

    lower: float
    upper: float
    is_log: bool = False
    q: float | None = None

    #: Libraries tell the kinds of domains apart by their classes and the classes of their samplers.
    _LogUniform: ClassVar[type[Sampler]]

    @property
    def sampler(self) -> Sampler:
        return _quantized(self._LogUniform() if self.is_log else self.default_sampler_cls(), self.q)

    def uniform(self) -> "_Number":
        return replace(self, is_log=False)

    def loguniform(self, base: float = 10) -> "_Number":
        return replace(self, is_log=True)

    def quantized(self, q: float) -> "_Number":
        return replace(self, q=q)

    def cast(self, value: Any) -> Any:
        return float(value)

    def is_valid(self, value: float) -> bool:
        return self.lower <= value <= self.upper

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


class Float(_Number):
    """A number with a fraction."""

    class _Uniform(Uniform):
        pass

    class _LogUniform(LogUniform):
        pass

    default_sampler_cls = _Uniform


class Integer(_Number):
    """A whole number. As in Ray, `upper` is left out unless there is a `q` above 1."""

    class _Uniform(Uniform):
        pass

    class _LogUniform(LogUniform):
        pass

    default_sampler_cls = _Uniform

    def cast(self, value: Any) -> Any:
        return int(value)

    def is_valid(self, value: int) -> bool:  # type: ignore[override]
        """As in Ray, `upper` counts, although it is not drawn."""
        return super().is_valid(value)

    def _bounds(self) -> tuple[Any, Any]:
        return (self.lower, self.upper - 1) if self.q in (None, 1) else super()._bounds()

    def _nearest(self, value: float) -> Any:
        return int(super()._nearest(math.floor(value) if self.q in (None, 1) else value))


@dataclass
class Normal(Domain, Sampler):
    """A number from a normal distribution. In Ray, this is the name of the sampler, so it is both."""

    mean: float
    sd: float
    q: float | None = None

    @property
    def sampler(self) -> Sampler:
        return _quantized(Normal(self.mean, self.sd), self.q)

    def __str__(self) -> str:
        return "Normal"

    def __call__(self, random: Random) -> float:
        return _rounded(random.gauss(self.mean, self.sd), self.q)


@dataclass
class Categorical(Domain):
    categories: list[Any]

    class _Uniform(Uniform):
        pass

    default_sampler_cls = _Uniform

    def __post_init__(self) -> None:
        self.categories = list(self.categories)

    def uniform(self) -> "Categorical":
        return Categorical(self.categories)

    def is_valid(self, value: Any) -> bool:
        return value in self.categories

    def __len__(self) -> int:
        return len(self.categories)

    def __getitem__(self, index: int) -> Any:
        return self.categories[index]

    def __call__(self, random: Random) -> Any:
        return random.choice(self.categories)


@dataclass
class Function(Domain):
    func: Callable[..., Any]

    def __call__(self, random: Random) -> "Function":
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


class _BackwardsCompatibleNumpyRng:
    """Gives both kinds of NumPy's generators the methods of the newer. FLAML takes this from Ray."""

    def __init__(self, generator_or_seed: Any = None) -> None:
        numpy = import_module("numpy.random")
        is_generator = isinstance(generator_or_seed, (numpy.Generator, numpy.RandomState))
        self._rng = generator_or_seed
        if generator_or_seed is not None and not is_generator:
            self._rng = numpy.default_rng(generator_or_seed)

    @property
    def rng(self) -> Any:
        return import_module("numpy.random") if self._rng is None else self._rng

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self.rng, "randint" if name == "integers" and not hasattr(self.rng, name) else name)


def _random_of(state: Any) -> Random:
    """Takes a seed, or draws one from a generator of NumPy. Without either, `numpy.random.seed` applies."""
    state = sys.modules.get("numpy.random") if state is None else state
    if state is None or isinstance(state, Integral):
        return Random(None if state is None else int(state))
    return Random(bytes(state.bytes(8)))


def _quantized(sampler: Sampler, q: float | None) -> Sampler:
    return sampler if q is None else Quantized(sampler, q)


def _rounded(value: float, q: float | None) -> float:
    return value if q is None else round(value / q) * q
