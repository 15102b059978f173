"""Runs commands as a reader would, who opens another terminal for each server."""

import os
import re
import signal
import subprocess
import time
from contextlib import suppress
from itertools import count
from pathlib import Path

from support import PATIENCE_S, eventually

from . import results

# What each server prints when it is ready.
READY = {
    "dash": "the dashboard is at",
    "llm": "^listening on",
    "node": "^/ip4/",
    "run": "the dashboard is at",
    "serve": "^listening on",
}
NUMBERS = count()


class Process:
    def __init__(self, command, variables):
        self.command, self.log = command, Path.home() / f"{next(NUMBERS)}.log"
        self.saved = self.log.with_suffix(".env")
        # With the trap, the shell outlasts an interrupted command.
        script = f"trap : INT; set -aeo pipefail\n{command}\n(exit $?); env -0 >'{self.saved}'"
        with open(self.log, "a") as log:
            options = {"stdout": log, "stderr": log, "start_new_session": True}
            self.child = subprocess.Popen(["bash", "-c", script], env=variables, **options)

    @property
    def output(self):
        return self.log.read_text(errors="replace")

    def variables(self):
        return dict(it.split("=", 1) for it in self.saved.read_text().split("\0") if it)

    def wait_until(self, holds):
        eventually(lambda: holds(self.output) or self.child.poll() is not None)
        assert holds(self.output), f"`{self.command}` has ended too early"


class Shell:
    def __init__(self):
        self.variables, self.background = dict(os.environ), []

    def run(self, command, stated=(), *, until=None, fails=False, retry=False):
        """Returns the output of a command once it has ended or, if it keeps running, is ready."""
        print(f"$ {command}")
        command, ampersands = re.subn(r"\s&(\s+#.*)?$", "", command)
        signs = [re.escape(until)] if until else signs_of_readiness(command)
        if (signs or ampersands) and not fails:
            return self.start(command, signs, stated)
        deadline = time.monotonic() + (PATIENCE_S if retry else 0)
        while True:
            status, output = self.finish(command)
            missing = results.missing(stated, output)
            if (bool(status) == fails and not missing) or time.monotonic() >= deadline:
                break
            time.sleep(0.1)
        print(output.rstrip())
        assert bool(status) == fails, f"the exit status is {status}"
        assert not missing, f"it has not printed {missing!r}"
        return output

    def finish(self, command):
        process = Process(command, self.variables)
        try:
            status = process.child.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"it does not end, and has printed:\n{process.output}") from None
        if status == 0:
            self.variables = process.variables()
            os.chdir(self.variables["PWD"])
        return status, process.output

    def start(self, command, signs, stated):
        self.background.append(process := Process(command, self.variables))
        process.wait_until(lambda output: all(re.search(it, output, re.MULTILINE) for it in signs))
        process.wait_until(lambda output: not results.missing(stated, output))
        return process.output

    def stop(self, text):
        chosen = [it for it in reversed(self.background) if text in it.command]
        assert chosen or not text, f"`{text}` is not running"
        for process in chosen:
            with suppress(ProcessLookupError):
                os.killpg(process.child.pid, signal.SIGINT)
            process.child.wait(PATIENCE_S)
            self.background.remove(process)


def signs_of_readiness(command):
    """The patterns that a server of Mobula prints when it is ready; none for any other command."""
    command = re.sub(r"\s#.*", "", command)
    found = re.match(r"(?:\w+=\S* )*mobula (\w+)", command)
    if not found or found[1] not in READY or re.search("--detach|--help", command):
        return []
    nodes = re.search(r" (?:-n|--nodes) (\d+) .*-- mobula node", command)
    return [READY[found[1]], *(rf"node-{it + 1} \| /ip4/" for it in range(int(nodes[1]) if nodes else 0))]
