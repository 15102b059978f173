"""The backend `"ray"` of joblib, which is that of `mobula.joblib` with Ray's options."""


def register_ray() -> None:
    """Makes `joblib.parallel_config("ray")` work. It starts no node."""
    from joblib import register_parallel_backend

    from .ray_backend import RayBackend

    register_parallel_backend("ray", RayBackend)
