"""Runs a `Searcher` of a program or a library as the search of a sweep."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from random import Random
from typing import Any

from ...._runtime.annotations import signature_of
from ...._runtime.notes import note
from ...._sweeps.searches import Later
from ....sweeps import Grid, Search, Trial
from .._folder import Folder
from .._metrics import flattened
from ._spaces import Path, completed, copied, filled, name_of, variables
from .searcher import Searcher

#: How often in a row a searcher is asked while it has no suggestion.
SUGGESTIONS_MAX = 1000


class Custom(Search):
    """A memo has the parameters of a trial, since a searcher cannot be asked to repeat a suggestion."""

    def __init__(self, searcher: Searcher, space: dict[str, Any], folder: Folder) -> None:
        self.searcher, self.space, self.folder, self.random = searcher, space, folder, Random(folder.seed)
        #: The ids under which the searcher knows the trials that have not ended.
        self.ids: dict[int, str] = {}

    def configure(self, metric: str | None, mode: str | None, **spec: Any) -> None:
        method = self.searcher.set_search_properties
        if not any(it.kind is it.VAR_KEYWORD for it in signature_of(method).parameters.values()):
            spec = {}
        if not method(metric, mode, self.space, **spec) and any(variables(self.space)):
            name = type(self.searcher).__name__
            raise ValueError(f"{name} does not take `param_space`, so that can only have constants")

    def ask(self, number: int, memo: Any) -> Any:
        if memo is not None:
            return memo, memo
        for attempt in range(SUGGESTIONS_MAX):
            # A searcher may remember what it has discarded for an id, and would discard that again.
            id = self.folder.trial_id(number) + f"_{attempt}" * bool(attempt)
            config = self.searcher.suggest(id)
            if isinstance(config, str) and config == Searcher.FINISHED:
                return None
            if isinstance(config, Mapping):
                self.ids[number] = id
                return (params := self._params(config)), params
            if config is not None:
                raise TypeError(f"`suggest` must return a dictionary, None or `FINISHED`, not {config!r}")
            if self.ids:
                return Later.AFTER_A_TRIAL
        note(f"the experiment ends, because the searcher has suggested nothing {SUGGESTIONS_MAX} times")
        return None

    def reported(self, trial: Trial) -> None:
        if trial.number in self.ids:
            self.searcher.on_trial_result(self.ids[trial.number], self._last_result(trial))

    def tell(self, trial: Trial) -> None:
        result = self._last_result(trial) if trial.reports and trial.error is None else None
        if trial.number in self.ids:
            self.searcher.on_trial_complete(
                self.ids.pop(trial.number), result=result, error=bool(trial.error)
            )
        elif result:
            # An earlier driver has chosen this trial.
            self.searcher.add_evaluated_point(filled({}, trial.params), result.get(self.searcher.metric))

    def _params(self, config: Mapping[Any, Any]) -> dict[Path, Any]:
        """The distributions that a searcher leaves open are drawn at random."""
        params = {path: copied(value) for path, value in _changes(self.space, config, ())}
        left = {
            path: variable
            for path, variable in variables(self.space)
            if not any(path[: len(chosen)] == chosen for chosen in params)
        }
        for path in (path for path, variable in left.items() if isinstance(variable, Grid)):
            raise ValueError(f"the searcher has chosen nothing for the grid {name_of(path)}: use `choice`")
        return completed(self.space, {**left, **params}, self.random)

    def _last_result(self, trial: Trial) -> dict[str, Any]:
        """As in Ray, it is flat, with names such as `config/rate`."""
        return flattened({**trial.reports[-1]["result"], "config": filled(self.space, trial.params)})


def _changes(space: Mapping[Any, Any], config: Mapping[Any, Any], path: Path) -> Iterator[tuple[Path, Any]]:
    """Leaves out the constants that a searcher has passed on, which may not be storable."""
    for name, value in config.items():
        part = space.get(name)
        if isinstance(value, dict) and isinstance(part, dict) and list(part) != ["grid_search"]:
            yield from _changes(part, value, (*path, name))
        elif name not in space or value is not part:
            yield (*path, name), value
