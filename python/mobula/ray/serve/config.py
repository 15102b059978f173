"""Groups of settings. Each is a dictionary, whose keys are checked where it is used."""

from typing import Any

from .._missing import getattr_of

__getattr__ = getattr_of(__name__)


class _Settings(dict[str, Any]):
    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(name)
        return self[name]


class HTTPOptions(_Settings):
    """The `host` and `port` of all applications, their `request_timeout_s`, and settings of Mobula's own."""


class AutoscalingConfig(_Settings):
    """The `min_replicas` and `max_replicas` of a deployment, and when their number changes."""
