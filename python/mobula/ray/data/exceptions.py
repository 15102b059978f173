"""The errors of a dataset. Each is also a `mobula.data.PipelineError`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any

from ..._data.described import PipelineError
from .._missing import getattr_of
from ..exceptions import RayTaskError
from ..exceptions import UserCodeException as UserCodeException


@contextmanager
def _as_pipeline_errors() -> Iterator[None]:
    try:
        yield
    except PipelineError:
        raise
    except Exception as error:
        own: Any = type(error)
        kind = _derived(own)
        try:
            error.__class__ = kind
        except TypeError:
            # An instance of a built-in class cannot change it.
            raise kind(*error.args).with_traceback(error.__traceback__) from error.__cause__
        raise


@lru_cache(maxsize=256)
def _derived(kind: Any) -> Any:
    is_of_task = issubclass(kind, RayTaskError) and not issubclass(kind, UserCodeException)
    bases = (kind, UserCodeException, PipelineError) if is_of_task else (kind, PipelineError)
    return type(kind.__name__, bases, {"__module__": kind.__module__})


__getattr__ = getattr_of(__name__)
