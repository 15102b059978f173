"""Stands for the command `serve run MODULE:APPLICATION`: `python -m mobula.ray.serve run shop:app`."""

import argparse
import sys
from importlib import import_module

from .. import _alias
from . import delete, run

if __name__ == "__main__":
    parser = argparse.ArgumentParser("python -m mobula.ray.serve", description="Serves until Ctrl-C.")
    parser.add_argument("command", choices=["run"])
    parser.add_argument("target", metavar="MODULE:APPLICATION")
    parser.add_argument("--name", default="default")
    parser.add_argument("--route-prefix", default="/")
    given = parser.parse_args()
    module, _, attribute = given.target.rpartition(":" if ":" in given.target else ".")
    sys.path.insert(0, _alias.FOLDER)
    import_module("ray")
    run(getattr(import_module(module), attribute), True, given.name, given.route_prefix)
    delete(given.name)
