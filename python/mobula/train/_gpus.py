"""Keeps a worker to its own GPUs, although it also sees those of the other workers of its host."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module

from .._runtime.notes import note

# How often a worker asks PyTorch which GPUs it has used.
WATCH_INTERVAL_S = 5.0


def choose(device: str) -> None:
    """Makes a plain `cuda` mean this worker's GPU in PyTorch, where it would be that of local rank 0."""
    if device not in ("cpu", "cuda:0"):
        with suppress(ImportError):
            cuda = import_module("torch").cuda
            if cuda.is_available():
                cuda.set_device(device)


@contextmanager
def watching(own: Sequence[str]) -> Iterator[None]:
    """Warns once if the worker uses another GPU, at the latest when the block ends in any way."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",")
    if "cpu" in own or len(visible) <= len(own):
        yield
        return
    has_ended = threading.Event()
    watcher = threading.Thread(target=_watch, args=(own, has_ended), name="mobula-gpus", daemon=True)
    watcher.start()
    try:
        yield
    finally:
        has_ended.set()
        watcher.join()


def _watch(own: Sequence[str], has_ended: threading.Event) -> None:
    is_last = False
    while not is_last:
        is_last = has_ended.wait(WATCH_INTERVAL_S)
        if others := [device for device in _used_devices() if device not in own]:
            note(
                f"this worker has {', '.join(own)}, but has used another worker's GPU ({', '.join(others)}): "
                "use `me.device`, also as the `map_location` of `torch.load`, "
                "or pass `isolate_gpus=True` to `train.run`, so that each worker has its own GPU as cuda:0"
            )
            return


def _used_devices() -> list[str]:
    """The GPUs on which PyTorch has held memory. Asking neither imports it nor starts CUDA."""
    cuda = sys.modules.get("torch.cuda")
    # Another thread may still be importing PyTorch, and a warning is not worth a failed run.
    with suppress(Exception):
        if cuda is not None and cuda.is_initialized():
            return [f"cuda:{it}" for it in range(cuda.device_count()) if cuda.max_memory_reserved(it)]
    return []
