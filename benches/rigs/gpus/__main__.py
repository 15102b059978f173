"""Runs Mobula's Python features on the GPUs of this machine, and compares the results with plain PyTorch.

It needs the package mobula, PyTorch, NumPy and pyarrow, and a GPU that nothing else uses. The exit code is 0
if every result is right, 1 if one is not, and 2 if the trials cannot run.
"""

from __future__ import annotations

import argparse
import os
import platform
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from importlib.util import find_spec
from types import FrameType

PACKAGES = ("mobula", "numpy", "pyarrow", "torch")
TRIAL_SECONDS_MAX = 180


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benches.rigs.gpus", description=__doc__)
    parser.add_argument("filter", nargs="?", default="", help="run only the trials whose names contain this")
    arguments = parser.parse_args()
    if missing := [name for name in PACKAGES if find_spec(name) is None]:
        parser.error(f"{sys.executable} lacks these packages: {', '.join(missing)}")

    import torch

    from . import actors, programs, tasks

    if not torch.cuda.is_available():
        parser.error(f"PyTorch {torch.__version__} finds no GPU; `mobula check --gpus` may tell why")
    trials = [*tasks.TRIALS, *actors.TRIALS, *programs.TRIALS]
    selected = [trial for trial in trials if arguments.filter in trial.__name__]
    if not selected:
        parser.error(f"the name of no trial contains {arguments.filter!r}")

    # NCCL would otherwise prefer any other interface.
    os.environ["NCCL_SOCKET_IFNAME"] = "lo"
    signal.signal(signal.SIGALRM, time_out)
    describe_machine()
    outcomes = [has_passed(trial) for trial in selected]
    print(f"{sum(outcomes)} of {len(outcomes)} trials passed")
    return 0 if all(outcomes) else 1


def describe_machine() -> None:
    import mobula
    import torch

    query = ["nvidia-smi", "--query-gpu=name,memory.total,driver_version", "--format=csv,noheader"]
    for line in subprocess.check_output(query, text=True).splitlines():
        name, memory, driver = line.split(", ")
        print(f"{name}, {memory}, driver {driver}")
    print(f"Mobula {mobula.__version__}, Python {platform.python_version()}, PyTorch {torch.__version__}")
    sys.stdout.flush()


def has_passed(trial: Callable[[], None]) -> bool:
    """Gives the trial a private node of its own, so that it inherits no workers and no failure."""
    import mobula

    name = trial.__name__.replace("_", " ")
    began = time.monotonic()
    signal.alarm(TRIAL_SECONDS_MAX)
    try:
        mobula.init("local")
        trial()
    except Exception as error:
        traceback.print_exc()
        summary = str(error).partition("\n")[0]
        print(f"FAILED: {name}: {type(error).__name__}: {summary}", flush=True)
        return False
    finally:
        signal.alarm(0)
        mobula.shutdown()
    print(f"ok: {name} ({time.monotonic() - began:.1f} s)", flush=True)
    return True


def time_out(number: int, frame: FrameType | None) -> None:
    raise TimeoutError(f"the trial took over {TRIAL_SECONDS_MAX} s")


if __name__ == "__main__":
    sys.exit(main())
