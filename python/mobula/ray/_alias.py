"""Makes the modules of this package known under Ray's names, so that no class is loaded twice."""

import os
import sys

PACKAGE = "mobula.ray"
#: Has the module `ray`, and the metadata that gives its version.
FOLDER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "_path")
MODULE = os.path.join(FOLDER, "ray.py")


def install() -> None:
    """Importing the package has loaded all its modules, so a finder is not needed."""
    for name, module in sys.modules.copy().items():
        if name == PACKAGE or name.startswith(f"{PACKAGE}."):
            sys.modules[name.removeprefix("mobula.")] = module
    # A worker on another host has received only the module from its driver.
    if FOLDER not in sys.path:
        sys.path.insert(0, FOLDER)
    export_path()


def is_installed() -> bool:
    """Whether this program says `import ray`."""
    return sys.modules.get("ray") is sys.modules[PACKAGE]


def export_path() -> None:
    """Makes subprocesses find the module first."""
    others = [it for it in os.environ.get("PYTHONPATH", "").split(os.pathsep) if it and it != FOLDER]
    os.environ["PYTHONPATH"] = os.pathsep.join([FOLDER, *others])
