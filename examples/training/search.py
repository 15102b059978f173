"""Searches for the regularisation of a linear classifier, and stops poor trials early."""

import os
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import mobula
from sklearn.datasets import load_digits
from sklearn.linear_model import SGDClassifier


def accuracy(params: dict[str, Any]) -> Iterator[float]:
    images, labels = load_digits(return_X_y=True)
    model = SGDClassifier(alpha=params["alpha"], penalty=params["penalty"], random_state=0)
    for _ in range(8):
        model.partial_fit(images[:1400] / 16, labels[:1400], classes=range(10))
        yield model.score(images[1400:] / 16, labels[1400:])
        # The one trial that removes the folder is killed.
        with suppress(FileNotFoundError):
            os.rmdir(params["fuse"])
            os.kill(os.getpid(), signal.SIGKILL)


def search(fuse: str) -> list[list[float]]:
    space = {"alpha": mobula.loguniform(1e-6, 1), "penalty": ["l1", "l2"], "fuse": fuse}
    # Which trials ASHA stops depends on their order, so the two searches are equal only in sequence.
    # A trial changes no module, so the next trial can use its process, which has imported scikit-learn.
    best, trials = mobula.sweep(
        accuracy, space, trials=20, maximize=True, stop=mobula.Asha(), parallel=1, reuse_processes=True
    )
    pruned = sum(trial.pruned for trial in trials)
    print(f"accuracy {best.values[-1]:.3f} with alpha {best.params['alpha']:.2g}; {pruned} stopped early")
    return [trial.values for trial in trials]


if __name__ == "__main__":
    sys.exit(search(fuse="") != search(fuse=tempfile.mkdtemp()))
