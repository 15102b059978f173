"""The type variables that the package shares."""

from typing import ParamSpec, TypeVar

#: The parameters of a function or a constructor.
P = ParamSpec("P")
T = TypeVar("T")
#: What `.remote()` returns.
R_co = TypeVar("R_co", covariant=True)
