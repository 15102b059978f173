"""Classes and ASGI applications as HTTP services.

`docs/guides/serving/python.md` of Mobula describes their use.

import mobula

class Scorer:
    def score(self, text: str) -> int:
        return len(text)

mobula.serving.start(Scorer, replicas=(1, 4), listen=8000).wait()
"""

from importlib import import_module as _import_module
from typing import TYPE_CHECKING

from ._serving import replica as _replica
from ._serving.answers import stream_error
from ._serving.coalescing import coalesced
from ._serving.marks import Embeddings, End, HttpError, ToolCall, Usage, deployment, idempotent, on_start

__all__ = [
    "Deployment",
    "Embeddings",
    "End",
    "HttpError",
    "Router",
    "ServiceError",
    "ToolCall",
    "Usage",
    "coalesced",
    "deployment",
    "find",
    "idempotent",
    "on_start",
    "start",
    "stream_error",
]

if TYPE_CHECKING:
    from ._serving.deployment import Deployment, ServiceError, find, start
    from ._serving.router import Router
else:

    def __getattr__(name: str) -> object:
        """The replicas of `mobula serve` need no cloudpickle."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = "router" if name == "Router" else "deployment"
        return getattr(_import_module(f"mobula._serving.{module}"), name)


if __name__ == "__main__":
    _replica.main(_replica.Replica)
