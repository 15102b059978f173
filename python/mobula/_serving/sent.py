"""The main program of a replica whose class a script has sent with `mobula.serving.start`."""

from __future__ import annotations

import inspect
import sys

from .._tasks import parcel
from .replica import Replica, main


class SentReplica(Replica):
    def __init__(self) -> None:
        kind, args, kwargs, annotations = parcel.load(sys.argv[1])
        for name, types in annotations.items():
            inspect.unwrap(getattr(kind, name)).__annotations__.update(types)
        self._adopt(kind, kind(*args, **kwargs))


if __name__ == "__main__":
    main(SentReplica)
