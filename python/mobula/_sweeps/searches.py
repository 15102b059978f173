"""Chooses the parameters of trials."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from importlib import import_module
from random import Random
from typing import Any

from .._places import CheckpointError
from .bounds import Bounds, choices, described, interval
from .trials import Trial

#: The parameters of a trial and their memo, or None if the search has tried everything.
Choice = tuple[dict[Any, Any], Any] | None


class Later(Enum):
    """What a search of Tune returns to be asked again. It may do so only while a trial runs."""

    AFTER_A_TRIAL = 1


def uniform(low: float, high: float) -> Callable[[Random], float]:
    """Describes a parameter of a sweep that is drawn evenly from between two bounds."""
    return _Uniform(low, high, is_log=False)


def loguniform(low: float, high: float) -> Callable[[Random], float]:
    """A parameter between two positive bounds, with every order of magnitude equally likely."""
    if min(low, high) <= 0:
        raise ValueError("the bounds of `loguniform` must be positive")
    return _Uniform(low, high, is_log=True)


@dataclass(frozen=True)
class _Uniform:
    low: float
    high: float
    is_log: bool

    def __call__(self, random: Random) -> float:
        if self.is_log:
            return math.exp(random.uniform(math.log(self.low), math.log(self.high)))
        return random.uniform(self.low, self.high)


class Grid:
    """A parameter that takes each of its values in turn, in all combinations with the other grids.

    For example, `{"layers": Grid([1, 2]), "width": Grid([32, 64, 128])}` gives six trials.
    """

    def __init__(self, values: Iterable[Any]) -> None:
        self.values = list(values)
        if not self.values:
            raise ValueError("a grid needs at least one value")


class Search(ABC):
    """An algorithm that chooses parameters. Pass an instance of a subclass as the space of a sweep."""

    @abstractmethod
    def ask(self, number: int, memo: Any) -> Choice:
        """Returns the parameters of a trial and a memo, or None to start no more trials.

        The memo is stored with the trial. A sweep that continues asks for its earlier trials again, each with
        its memo, from which the search should make the same choice. For a new trial, `memo` is None.
        """

    def tell(self, trial: Trial) -> None:  # noqa: B027
        """Gets each trial that was asked for, once it has ended."""

    def _begin(self, trial: Trial) -> None:  # noqa: B027
        """Gets each trial that is about to run, unlike the trials that an earlier driver has ended."""

    def _bounds(self) -> Mapping[str, Bounds]:
        """What the latest choice was drawn from, as far as that is known."""
        return {}

    def _constants(self) -> Mapping[Any, Any]:
        """The parameters that all trials share."""
        return {}

    def _samplers(self) -> Iterable[Any]:
        """The code that draws the parameters."""
        return [type(self)]


class RandomSearch(Search):
    """Its seed makes it repeat its choices. A memo has the place of a trial in each grid."""

    def __init__(self, space: Mapping[Any, Any], seed: int) -> None:
        if not isinstance(space, Mapping):
            raise TypeError(f"`space` must be a dictionary or a `Search`, not {space!r}, or pass a `study`")
        for name in filter(lambda name: _hides_choices(space[name]), space):
            raise TypeError(
                f"a space is flat, so nothing is chosen inside {name!r}: give each part its own name"
            )
        self.space, self.random = space, Random(seed)
        self.grids = {name: it.values for name, it in space.items() if isinstance(it, Grid)}
        self.places = {name: [_place(*it) for it in enumerate(values)] for name, values in self.grids.items()}
        self.combinations = math.prod(map(len, self.grids.values()))
        self.bounds = {str(name): bounds for name, it in space.items() if (bounds := _bounds_of(it))}

    def ask(self, number: int, memo: Any) -> tuple[dict[Any, Any], Any]:
        params = {name: self._draw(choices) for name, choices in self.space.items()}
        places, rest = {}, number
        for name, values in self.grids.items():
            rest, index = divmod(rest, len(values))
            params[name], places[name] = values[index], self.places[name][index]
        # The later trials would repeat some combinations, and leave out others.
        if memo is not None and not _are_same_places(memo, places):
            remedy = "only the last grid can be extended, so use another folder for these"
            raise CheckpointError(f"the stored trial {number} belongs to other grids: {remedy}")
        return params, places

    def _bounds(self) -> Mapping[str, Bounds]:
        return self.bounds

    def _constants(self) -> Mapping[Any, Any]:
        parts = self.space.items()
        return {name: it for name, it in parts if not (isinstance(it, (list, range, Grid)) or callable(it))}

    def _samplers(self) -> Iterable[Any]:
        return filter(callable, self.space.values())

    def _draw(self, source: Any) -> Any:
        if isinstance(source, (list, range)):
            return self.random.choice(source)
        return source(self.random) if callable(source) else source


class StudySearch(Search):
    """Asks an Optuna study. A memo has the number and the parameters that a trial has there."""

    def __init__(self, suggest: Callable[[Any], dict[str, Any]], study: Any) -> None:
        if not callable(suggest):
            raise TypeError("with a study, `space` is a function from an Optuna trial to the parameters")
        self.suggest, self.study = suggest, study
        self.optuna = import_module("optuna.trial")
        #: What a study with a storage of its own has kept from an earlier driver.
        self.earlier = {trial.number: trial for trial in study.trials}
        self.asked: dict[int, Any] = {}
        self.is_exhausted = False
        #: The trial of Optuna behind the latest choice.
        self.latest: Any = None

    def ask(self, number: int, memo: Any) -> Choice:
        if memo is not None:
            # With its first seed, the sampler would choose the earlier parameters once more.
            self.study.sampler.reseed_rng()
            if self._has_result(*memo):
                self.latest = self.optuna.FixedTrial(memo[1], memo[0])
                return self.suggest(self.latest), memo
            self.study.enqueue_trial(memo[1])
        elif self.is_exhausted:
            return None
        asked = self.latest = self.asked[number] = self.study.ask()
        try:
            return self.suggest(asked), (asked.number, asked.params)
        except BaseException:
            self.tell(Trial(number, {}, []))
            raise

    def tell(self, trial: Trial) -> None:
        asked, states = self.asked.pop(trial.number, None), self.optuna.TrialState
        if asked is None:
            return
        for step, value in enumerate(trial.values, 1):
            asked.report(value, step)
        try:
            if trial.pruned:
                self.study.tell(asked, state=states.PRUNED)
            elif trial.error or not trial.values:
                self.study.tell(asked, state=states.FAIL)
            else:
                self.study.tell(asked, trial.values[-1])
        except RuntimeError as error:
            # A sampler that has tried everything calls `Study.stop`, which works only in `Study.optimize`.
            if "Study.stop" not in str(error):
                raise
            self.is_exhausted = True

    def _bounds(self) -> Mapping[str, Bounds]:
        """The function of the space may rename or convert a value, so Optuna's own one is judged."""

        def of(distribution: Any, value: Any) -> Bounds:
            if hasattr(distribution, "choices"):
                bounds = choices(distribution.choices)
            else:
                kind = "loguniform" if distribution.log else "uniform"
                bounds = interval(kind, distribution.low, distribution.high)
            return Bounds(bounds.text, lambda _: bounds.contains(value))

        return {name: of(it, self.latest.params[name]) for name, it in self.latest.distributions.items()}

    def _samplers(self) -> Iterable[Any]:
        return [self.suggest]

    def _has_result(self, number: int, params: dict[str, Any]) -> bool:
        """Also ends a trial that the earlier driver has left running."""
        earlier, states = self.earlier.get(number), self.optuna.TrialState
        if earlier is None or earlier.params != params:
            return False
        if earlier.state == states.RUNNING:
            self.study.tell(number, state=states.FAIL)
        return earlier.state in (states.COMPLETE, states.PRUNED)


def _place(index: int, value: Any) -> tuple[Any, ...]:
    """What a memo says about a value of a grid."""
    return index, value if is_plain(value) else None, described(value)


def _are_same_places(memo: Any, places: dict[Any, tuple[Any, ...]]) -> bool:
    """The memos of 0.4.0 have no descriptions."""
    if not isinstance(memo, dict) or memo.keys() != places.keys():
        return False
    return all(memo[name] in (place, place[:2]) for name, place in places.items())


def _bounds_of(source: Any) -> Bounds | None:
    if isinstance(source, _Uniform):
        return interval("loguniform" if source.is_log else "uniform", source.low, source.high)
    return choices(source) if isinstance(source, (list, range)) else None


def _hides_choices(value: Any) -> bool:
    """Whether this is a dictionary with a grid or a distribution in it."""
    return isinstance(value, dict) and any(
        name == "grid_search" or getattr(part, "__module__", None) == __name__ or _hides_choices(part)
        for name, part in value.items()
    )


def is_plain(value: Any) -> bool:
    """Whether a value is sure to equal its copy in a later program."""
    if type(value) in (list, tuple):
        return all(map(is_plain, value))
    return value is None or (type(value) in (bool, int, float, str) and value == value)
