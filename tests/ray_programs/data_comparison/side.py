"""Runs programs on whatever `import ray` gives, all in one session, and records what each of them observes.

    python side.py FILES ANSWERS PROGRAM...

A program is a Python file that calls `note`. It finds its inputs in the folder FILES, and has an empty folder
OUT. Its answer is a list of pairs: a place, such as `rows[2]['price']`, and a text for the type and the value
there.
"""

import json
import os
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import ray

# A program that takes longer counts as a hang.
TIMEOUT_S = 180
# Sums differ in their last digits with the order of their terms.
DIGITS = 10
PRIVATE_ERRORS = {"object", "BaseException", "Exception"}
# On a busy machine, Ray's workers would starve at their low priority, and starting them again takes seconds.
RAY_SETTINGS = {"RAY_worker_niceness": "0", "RAY_idle_worker_killing_time_threshold_ms": "60000"}


class Hang(BaseException):
    pass


def main(files, answers, *programs):
    signal.signal(signal.SIGALRM, give_up)
    os.environ.update(RAY_SETTINGS)
    environment = {"env_vars": {"SCORE_LIMIT": "7"}}
    ray.init("local", num_cpus=4, include_dashboard=False, namespace="shop", runtime_env=environment)
    context = ray.data.DataContext.get_current()
    context.enable_progress_bars = False
    context.execution_options.preserve_order = True
    for program in map(Path, programs):
        with tempfile.TemporaryDirectory() as out:
            answer = answer_of(program, {"FILES": files, "OUT": out})
        Path(answers, f"{program.stem}.json").write_text(json.dumps(answer))
    ray.shutdown()


def give_up(*_):
    raise Hang(f"the program took more than {TIMEOUT_S} s")


def answer_of(program, folders):
    notes, error, began = [], None, time.monotonic()

    def note(label, value, ordered=True):
        value = value if ordered else sorted(value, key=lambda it: list(described("", it)))
        notes.extend(described(label, value))

    signal.alarm(TIMEOUT_S)
    try:
        # Workers cannot import a module of this name, so they get its functions by value.
        exec(
            compile(program.read_text(), "program", "exec"), {"__name__": "program", "note": note, **folders}
        )
    except (Exception, Hang) as raised:
        error = described_error(raised)
    finally:
        signal.alarm(0)
    return {"notes": notes, "error": error, "seconds": round(time.monotonic() - began, 1)}


def described_error(error):
    frames = traceback.extract_tb(error.__traceback__)
    return {
        "classes": [it.__name__ for it in type(error).__mro__ if it.__name__ not in PRIVATE_ERRORS],
        "line": next((it.lineno for it in frames if it.filename == "program"), 0),
        "text": str(error).strip(),
    }


def described(place, value):
    """Yields the value's own pair, and then those of its parts."""
    if isinstance(value, pd.DataFrame):
        yield place, f"DataFrame of {list(value.columns)}"
        for name, column in value.items():
            yield f"{place}[{name!r}]", f"Series of {column.dtype}"
            yield from described_items(f"{place}[{name!r}]", column.tolist())
    elif isinstance(value, pa.Table):
        yield place, f"Table of {value.column_names}"
        for name, column in zip(value.column_names, value.columns):
            yield f"{place}[{name!r}]", f"column of {column.type}"
            yield from described_items(f"{place}[{name!r}]", column.to_pylist())
    elif isinstance(value, Mapping):
        yield place, f"dict of {list(value)}"
        for key, item in value.items():
            yield from described(f"{place}[{key!r}]", item)
    elif isinstance(value, np.ndarray):
        yield place, f"array of {value.dtype} with the shape {value.shape}"
        yield from described_items(place, value.ravel().tolist())
    elif isinstance(value, (list, tuple)):
        yield place, f"{type(value).__name__} of {len(value)}"
        yield from described_items(place, value)
    elif isinstance(value, (float, np.floating)):
        yield place, f"{type(value).__name__} {value:.{DIGITS}g}"
    else:
        yield place, f"{type(value).__name__} {value}"


def described_items(place, items):
    for index, item in enumerate(items):
        yield from described(f"{place}[{index}]", item)


if __name__ == "__main__":
    main(*sys.argv[1:])
