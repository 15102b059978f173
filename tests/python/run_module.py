"""Runs one module of tests, and reports its skips as all tests do: `run_module.py FILE`."""

import signal
import sys
import unittest
from pathlib import Path

if __name__ == "__main__":
    module = Path(sys.argv[1])
    # As with `python -m unittest`, the modules beside this file are not to be found.
    del sys.path[0]
    # Tests interrupt themselves, and a shell makes a command in the background ignore that signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    tests = unittest.defaultTestLoader.discover(str(module.parent), module.name)
    result = unittest.TextTestRunner().run(tests)
    for test, reason in result.skipped:
        name = "".join(test.id().split())
        print(f"SKIPPED: {name}{' ' if reason.startswith('needs ') else ': '}{reason}", file=sys.stderr)
    sys.exit(not (result.wasSuccessful() and (result.testsRun or result.skipped)))
