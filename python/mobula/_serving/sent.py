"""The main program of a replica of a class, which a script or `mobula serve` has written to a file."""

from __future__ import annotations

import inspect
import sys
from functools import partial

from .files import ClassFile, load_version
from .replica import Replica, main
from .starting import instance_of


class SentReplica(Replica):
    def __init__(self) -> None:
        sent = load_version(sys.argv[1])
        if isinstance(sent, ClassFile):
            self._load(sent)
            return
        kind, args, kwargs, annotations = sent
        for name, types in annotations.items():
            inspect.unwrap(getattr(kind, name)).__annotations__.update(types)
        self._adopt(kind, partial(instance_of, kind, *args, **kwargs))


if __name__ == "__main__":
    main(SentReplica)
