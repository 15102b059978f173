"""The class of the backend `"ray"`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ....joblib import MobulaBackend
from ..._program import context
from ...remote_function import RemoteFunction


class RayBackend(MobulaBackend):
    """Runs each batch as a task with the options `ray_remote_args`, such as `{"num_gpus": 1}`."""

    def __init__(self, ray_remote_args: Mapping[str, Any] | None = None, **options: Any) -> None:
        super().__init__(**options)
        self.task = RemoteFunction(_run_batch, {"name": "joblib", **(ray_remote_args or {})})

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        # Mobula would start its node without `RAY_ADDRESS`.
        context()
        return super().effective_n_jobs(n_jobs)


def _run_batch(batch: Callable[[], Any]) -> Any:
    return batch()
