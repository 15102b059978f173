"""A trial as callbacks, reporters and `tune.run` show it."""

from __future__ import annotations

from .._missing import getattr_of
from .result_grid import Result

__getattr__ = getattr_of(__name__)
#: In Ray this is a package, so its modules are looked for, and `_extras` has the modules that exist.
__path__: list[str] = []


class Trial(Result):
    """A `Result` with a `status`. It stays the same object while its trial runs, so it can be a key."""

    PENDING, RUNNING, PAUSED, TERMINATED, ERROR = "PENDING", "RUNNING", "PAUSED", "TERMINATED", "ERROR"

    status = RUNNING

    __eq__, __hash__ = object.__eq__, object.__hash__

    @property
    def local_path(self) -> str:
        return self.path

    def is_finished(self) -> bool:
        return self.status in (self.TERMINATED, self.ERROR)

    def __str__(self) -> str:
        return self.path.rpartition("/")[2]

    def _update(self, result: Result, has_ended: bool) -> Trial:
        vars(self).update(vars(result))
        if has_ended:
            self.status = self.TERMINATED if result.error is None else self.ERROR
        return self
