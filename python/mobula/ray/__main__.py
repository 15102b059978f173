"""Runs Python so that `import ray` gives `mobula.ray`."""

import os
import sys

from ._alias import export_path

USAGE = """usage: python -m mobula.ray program.py [arguments]
       python -m mobula.ray -m module [arguments]

Runs Python with these arguments, so that `import ray` gives `mobula.ray` there, in subprocesses
and in workers."""

if __name__ == "__main__":
    if sys.argv[1:] in ([], ["-h"], ["--help"]):
        print(USAGE)
        sys.exit(0 if sys.argv[1:] else 2)
    export_path()
    os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
