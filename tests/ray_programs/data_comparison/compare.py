"""Runs generated programs for Ray Data on Ray and on `mobula.ray`, and compares what they observe.

    python tests/ray_programs/data_comparison/compare.py PYTHON_WITH_RAY [--seed 1] [--keep FOLDER]

It compares values, types, the order of columns, the classes of errors and the lines that raise them, and the
sizes of batches where Ray promises them. A program is equal, refused with a clear error, or different. Each
side runs in a network namespace that has only loopback, and both need the same numpy, pandas, pyarrow and
Pillow. The exit code is 0 if exactly those programs differ that differences.txt lists for the default seed.
"""

import argparse
import hashlib
import json
import re
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from random import Random

import chains
import effects
import files
import values

HERE = Path(__file__).resolve().parent
ISOLATED = HERE.parents[2] / "benches/rivals/isolated"
PROGRAM_COUNT = 300
SEED = 1
IMPORTS = """import datetime, decimal, fractions, os
from pathlib import Path
import numpy as np, pandas as pd, pyarrow as pa, ray
"""
EQUAL, REFUSED, DIFFERENT = "equal", "refused with a clear error", "different"


def main(python_with_ray, seed, only, folder):
    programs = {name: text for name, text in generated(seed).items() if re.search(only, name)}
    paths = {name: saved(text, folder) for name, text in programs.items()}
    writing = saved(files.WRITING, folder)
    missing = [it for it in [writing, *paths.values()] if not answer_path(folder / "ray", it).exists()]
    run([python_with_ray], folder / "ray", missing)
    if error := answer(folder / "ray", writing)["error"]:
        sys.exit(f"Ray could not write the files: {error['text']}")
    run([sys.executable, "-m", "mobula.ray"], folder / "mobula", list(paths.values()))
    verdicts = {}
    for name, path in paths.items():
        verdicts[name], reasons = verdict(answer(folder / "ray", path), answer(folder / "mobula", path))
        if verdicts[name] != EQUAL:
            print(f"{name} is {verdicts[name]}: {path}", *reasons, sep="\n    ")
    counts = ", ".join(f"{count} {it}" for it, count in Counter(verdicts.values()).most_common())
    print(f"of {len(verdicts)} programs: {counts}")
    return int(has_surprises(verdicts, seed) or not verdicts)


def generated(seed):
    """Each kind has its own random numbers, so a change to one does not change the others."""
    programs = {}
    for kind in (files, values, effects):
        named = kind.programs(Random(f"{seed} {kind.__name__}"))
        programs.update({f"{kind.__name__}.{name}": text for name, text in named})
    for number in range(PROGRAM_COUNT - len(programs)):
        programs[f"chains.{number}"] = chains.chain(Random(f"{seed} {number}"))
    return programs


def saved(text, folder):
    """A program is named after its text, so an answer of Ray is reused only for the same one."""
    path = folder / "programs" / f"{hashlib.sha256(text.encode()).hexdigest()[:12]}.py"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{IMPORTS}{text}\n")
    return path


def run(python, answers, programs):
    if not programs:
        return
    answers.mkdir(exist_ok=True)
    for program in programs:
        answer_path(answers, program).unlink(missing_ok=True)
    log = answers.with_suffix(".log")
    with log.open("w") as output:
        command = [ISOLATED, *python, HERE / "side.py", answers.parent / "files", answers, *programs]
        if subprocess.run(command, stdout=output, stderr=output).returncode != 0:
            sys.exit(f"{log.read_text()[-4000:]}\nthe side `{answers.name}` failed")


def answer_path(answers, program):
    return answers / f"{program.stem}.json"


def answer(answers, program):
    return json.loads(answer_path(answers, program).read_text())


def verdict(rays, ours):
    """Returns it with its reasons. What a program observed before a refusal must be equal too."""
    is_refused = ours["error"] and is_refusal(ours["error"])
    expected = rays["notes"][: len(ours["notes"])] if is_refused else rays["notes"]
    if is_refused and ours["notes"] == expected:
        return REFUSED, [summary(ours["error"])]
    if not are_errors_alike(rays["error"], ours["error"]):
        return DIFFERENT, [f"Ray: {summary(rays['error'])}", f"Mobula: {summary(ours['error'])}"]
    reasons = differences(expected, ours["notes"])
    return DIFFERENT if reasons else EQUAL, reasons


def is_refusal(error):
    return error["classes"][0] == "NotImplementedError" or "mobula.ray has no" in error["text"]


def are_errors_alike(rays, ours):
    """Mobula's error may have further classes, but every `except` that catches Ray's must catch it."""
    if not rays or not ours:
        return rays == ours
    # Ray makes up a class such as `RayTaskError(KeyError)`, which no program can name.
    classes = {it for it in rays["classes"] if it.isidentifier()}
    return classes <= set(ours["classes"]) and rays["line"] == ours["line"]


def summary(error):
    if not error:
        return "no error"
    # The text of an error from a task has a traceback, and advice after it.
    *_, message = [error["text"].partition("\n")[0], *re.findall(r"(?m)^[\w.]+: .*", error["text"])]
    return f"line {error['line']} raises {', '.join(error['classes'])}: {message[:200]}"


def differences(rays, ours):
    """Describes the first few, and only one for all items of a list."""
    rays, ours, found = dict(rays), dict(ours), {}
    for place in {**rays, **ours}:
        if rays.get(place) != ours.get(place):
            text = f"{place}: Ray has {rays.get(place, 'nothing')}, and Mobula {ours.get(place, 'nothing')}"
            found.setdefault(re.sub(r"\[\d+]", "", place), text)
    return list(found.values())[:4]


def has_surprises(verdicts, seed):
    lines = (HERE / "differences.txt").read_text().splitlines() if seed == SEED else []
    surprises = {name for name, it in verdicts.items() if it == DIFFERENT} ^ (verdicts.keys() & lines)
    for name in sorted(surprises):
        surprise = "does not differ, but is" if name in lines else "differs, but is not"
        print(f"{surprise} in differences.txt: {name}")
    return bool(surprises)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("python_with_ray", help="the Python of an environment that has Ray")
    parser.add_argument("--seed", type=int, default=SEED)
    parser.add_argument("--only", default="", help="a pattern for the names of the programs")
    parser.add_argument(
        "--keep", help="a folder for the programs and answers; those of Ray are reused from it"
    )
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        sys.exit(main(given.python_with_ray, given.seed, given.only, Path(given.keep or scratch).resolve()))
