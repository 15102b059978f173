"""The exceptions of Ray Serve."""

from .._missing import getattr_of
from ..exceptions import RayError, TaskCancelledError

__getattr__ = getattr_of(__name__)


class RayServeException(RayError, RuntimeError):
    """An application cannot be deployed or found, or a function of Serve is used in the wrong place."""


class BackPressureError(RayServeException):
    """A request was refused and has not run, such as because of `max_queued_requests`."""


class RequestCancelledError(RayServeException, TaskCancelledError):
    """The request was cancelled."""
