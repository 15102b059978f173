"""Ray Serve's API on `mobula.serving`. `docs/reference/ray-libraries.md` of Mobula is the manual."""

from .._missing import getattr_of
from ._applications import delete, get_app_handle, get_deployment_handle, run, shutdown, start, status
from ._batch import batch
from ._deployment import Application, Deployment, deployment
from ._host import get_replica_context
from ._ingress import ingress
from .config import HTTPOptions

__all__ = [
    "Application",
    "Deployment",
    "HTTPOptions",
    "batch",
    "delete",
    "deployment",
    "get_app_handle",
    "get_deployment_handle",
    "get_replica_context",
    "ingress",
    "run",
    "shutdown",
    "start",
    "status",
]

__getattr__ = getattr_of(__name__)
