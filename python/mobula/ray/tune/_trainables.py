"""What a `Tuner` can run: a function, a subclass of `Trainable`, or a trainer."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

RENAMED = {"cpu": "CPU", "gpu": "GPU"}


class Trainable:
    """The base of a class whose `step` is called until its result has `done`, or its trial is stopped."""

    #: The configuration, the id and the folder of the trial, and the number of steps that have ended.
    config: dict[str, Any]
    trial_id: str
    logdir: str
    iteration = 0

    @property
    def training_iteration(self) -> int:
        return self.iteration

    def setup(self, config: dict[str, Any]) -> None:
        """Runs before the first step, with the arguments of `with_parameters` as further ones."""

    def step(self) -> dict[str, Any]:
        """Trains for a while, and returns metrics."""
        raise NotImplementedError(f"{type(self).__name__} needs a method `step`")

    def save_checkpoint(self, checkpoint_dir: str) -> Any:
        """Writes files into the folder, or returns a dictionary."""
        raise NotImplementedError(f"{type(self).__name__} needs a method `save_checkpoint`")

    def load_checkpoint(self, checkpoint: Any) -> None:
        """Gets the folder or the dictionary of `save_checkpoint`, after `setup`."""
        raise NotImplementedError(f"{type(self).__name__} needs a method `load_checkpoint`")

    def cleanup(self) -> None:
        """Runs after the last step."""


@dataclass(frozen=True, eq=False)
class Wrapped:
    """A trainable with what `with_parameters` and `with_resources` have added."""

    target: Any
    parameters: Mapping[str, Any] = field(default_factory=dict)
    #: Under Ray's names, such as `CPU`.
    resources: Mapping[str, float] | None = None

    @classmethod
    def of(cls, trainable: Any) -> Wrapped:
        if isinstance(trainable, Wrapped):
            return trainable
        if isinstance(trainable, type):
            is_valid = issubclass(trainable, Trainable)
        else:
            is_valid = callable(trainable) or cls(trainable).is_trainer
        if not is_valid or inspect.iscoroutinefunction(trainable):
            raise TypeError(
                f"Tune runs a plain function, a `Trainable` class or a trainer, not {trainable!r}"
            )
        # A function that has `functools.wraps` needs the resources of the function that it calls.
        inner = inspect.unwrap(trainable) if inspect.isfunction(trainable) else None
        return cls(trainable, resources=inner.resources if isinstance(inner, Wrapped) else None)

    @property
    def __name__(self) -> str:
        return self.name

    @property
    def name(self) -> str:
        return getattr(self.target, "__name__", type(self.target).__name__).strip("<>")

    @property
    def is_trainer(self) -> bool:
        return hasattr(self.target, "train_loop_per_worker")

    def __call__(self, config: dict[str, Any]) -> Any:
        return self.target(config, **self.parameters)


def with_parameters(trainable: Any, **kwargs: Any) -> Any:
    """Passes further arguments to a function or to `setup`. They are stored once, for all trials."""
    wrapped = _plain(trainable, "train_loop_config")
    return replace(wrapped, parameters={**wrapped.parameters, **kwargs})


def with_resources(trainable: Any, resources: Mapping[str, float]) -> Any:
    """Says what each trial needs in place of one core, such as `{"cpu": 2, "gpu": 0.5}`."""
    if not isinstance(resources, Mapping):
        remedy = "pass that of the trial's own process; its tasks, actors and trainers reserve their own"
        raise NotImplementedError(f"`with_resources` of mobula.ray takes only a dictionary: {remedy}")
    amounts = {RENAMED.get(name, name): amount for name, amount in resources.items()}
    custom: Any = amounts.pop("custom_resources", {})
    return replace(_plain(trainable, "scaling_config"), resources={**amounts, **custom})


def _plain(trainable: Any, instead: str) -> Wrapped:
    wrapped = Wrapped.of(trainable)
    if wrapped.is_trainer:
        raise ValueError(f"a trainer cannot be wrapped: use its `{instead}`")
    return wrapped
