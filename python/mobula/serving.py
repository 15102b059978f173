"""Classes as HTTP services. `docs/serving.md` of Mobula describes their use.

import mobula

class Scorer:
    def score(self, text: str) -> int:
        return len(text)

mobula.serving.start(Scorer, replicas=(1, 4), listen=8000).wait()
"""

from typing import TYPE_CHECKING

from ._serving import replica as _replica
from ._serving.methods import HttpError
from ._serving.replica import stream_error

__all__ = ["Deployment", "HttpError", "ServiceError", "start", "stream_error"]

if TYPE_CHECKING:
    from ._serving.deployment import Deployment, ServiceError, start
else:

    def __getattr__(name: str) -> object:
        """The replicas of `mobula serve` need no cloudpickle. Earlier releases had their helpers here."""
        if name not in __all__:
            return getattr(_replica, name)
        from ._serving import deployment

        return getattr(deployment, name)


if __name__ == "__main__":
    _replica.main(_replica.Replica)
