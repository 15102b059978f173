"""The main program of a replica whose class was sent by a script or by `mobula serve`."""

from __future__ import annotations

import inspect
import sys

from .._tasks import parcel
from .replica import ClassFile, Replica, main


class SentReplica(Replica):
    def __init__(self) -> None:
        sent = parcel.load(sys.argv[1])
        if isinstance(sent, ClassFile):
            super().__init__(*sent)
            return
        kind, args, kwargs, annotations = sent
        for name, types in annotations.items():
            inspect.unwrap(getattr(kind, name)).__annotations__.update(types)
        self._adopt(kind, kind(*args, **kwargs))


if __name__ == "__main__":
    main(SentReplica)
