"""The main program of a replica of a class, which a script or `mobula serve` has written to a file."""

from __future__ import annotations

import inspect
import os
import sys
from functools import partial

from .._runtime.annotations import annotations_of
from .._runtime.errors import MobulaError
from .answers import Failures
from .files import ClassFile, load_version
from .internal import TOKEN_VARIABLE, Internal, endpoint_of, pack_error
from .methods import Endpoint
from .replica import Replica, main
from .starting import instance_of


class SentReplica(Replica):
    def __init__(self) -> None:
        sent = load_version(sys.argv[1])
        #: Only an internal service has one.
        self.token = ""
        if isinstance(sent, Internal):
            if not sent.token:
                raise MobulaError("the node of the script has not passed the token on: upgrade that node")
            # What the replica starts in its turn must not carry the token along.
            os.environ.pop(TOKEN_VARIABLE, None)
            self.token, Failures.pack = sent.token, partial(pack_error, sent.token)
            sent = sent.code
        if isinstance(sent, ClassFile):
            self._load(sent)
            return
        kind, args, kwargs, annotations = sent
        for name, types in annotations.items():
            function = inspect.unwrap(getattr(kind, name))
            function.__annotations__ = {**annotations_of(function), **types}
        self._adopt(kind, partial(instance_of, kind, *args, **kwargs))

    def _endpoint_of(self, name: str) -> Endpoint:
        return endpoint_of(self.instance, name, self.token) if self.token else super()._endpoint_of(name)


if __name__ == "__main__":
    main(SentReplica)
