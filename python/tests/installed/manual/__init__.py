"""Runs the Python and shell examples of the manual. `README.md` in this folder has the rules."""

from .isolation import run

__all__ = ["run"]
