"""The decorators with which libraries mark the stability of their API."""

from __future__ import annotations

from typing import Any


def _mark(*targets: Any, **details: Any) -> Any:
    """They only serve Ray's documentation, so they leave their target as it is."""
    return targets[0] if targets else lambda target: target


PublicAPI = DeveloperAPI = Deprecated = _mark


class RayDeprecationWarning(DeprecationWarning):
    """Libraries filter this class of warnings."""
