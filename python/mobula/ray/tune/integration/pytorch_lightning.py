"""Callbacks with which a `Trainer` of Lightning reports to Tune."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping, Sequence
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from ...._runtime.notes import note
from ..._missing import getattr_of
from ...train import Checkpoint, report
from ...util import log_once

__getattr__ = getattr_of(__name__)

# The library is published under two names, and the trainer of each takes only its own callbacks.
_INSTALLED = [it for it in ("lightning.pytorch", "pytorch_lightning") if find_spec(it.partition(".")[0])]
_Callback: Any = type(
    "_Callback",
    tuple(dict.fromkeys(import_module(it).Callback for it in _INSTALLED or ["lightning.pytorch"])),
    {"__module__": __name__},
)


class TuneReportCheckpointCallback(_Callback):  # type: ignore[misc]
    """Reports logged metrics, with a checkpoint that has the file `filename`.

    `metrics` has names, or maps the names for Tune to the logged names. By default, all are reported. `on`
    names one or several hooks without their prefix `on_`.
    """

    def __init__(
        self,
        metrics: str | Sequence[str] | Mapping[str, str] | None = None,
        filename: str = "checkpoint",
        save_checkpoints: bool = True,
        on: str | Sequence[str] = "validation_end",
    ) -> None:
        names = [metrics] if isinstance(metrics, str) else metrics or ()
        self._names = dict(names) if isinstance(names, Mapping) else {name: name for name in names}
        self._filename, self._saves = filename, save_checkpoints
        for hook in [on] if isinstance(on, str) else on:
            if not hasattr(_Callback, f"on_{hook}") or "checkpoint" in hook:
                raise ValueError(f"`on` must name a hook of Lightning such as 'validation_end', not {hook!r}")
            # Unlike a bound method, this names its function when it is copied or pickled.
            setattr(self, f"on_{hook}", partial(TuneReportCheckpointCallback._report, self))

    def _report(self, trainer: Any, *args: Any, **kwargs: Any) -> None:
        if trainer.sanity_checking or not (metrics := self._metrics(trainer.callback_metrics)):
            return
        if not self._saves:
            return report(metrics)
        with tempfile.TemporaryDirectory() as folder:
            trainer.save_checkpoint(os.path.join(folder, self._filename))
            report(metrics, Checkpoint(folder))

    def _metrics(self, logged: Mapping[str, Any]) -> dict[str, Any]:
        for name in self._names.values():
            if name not in logged and log_once(f"unlogged {name}"):
                note(f"the model has not logged {name!r}, so a report lacks it: it has {', '.join(logged)}")
        names = self._names or {name: name for name in logged}
        return {name: logged[source].item() for name, source in names.items() if source in logged}


class TuneReportCallback(TuneReportCheckpointCallback):
    """Reports logged metrics without a checkpoint."""

    def __init__(
        self,
        metrics: str | Sequence[str] | Mapping[str, str] | None = None,
        on: str | Sequence[str] = "validation_end",
    ) -> None:
        super().__init__(metrics, save_checkpoints=False, on=on)
