"""The exception of Ray Tune."""

from ..exceptions import RayError


class TuneError(RayError):
    """Trials of `tune.run` have failed."""
