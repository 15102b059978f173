"""The base of all exceptions of this package."""


class MobulaError(Exception):
    """The base of the errors of tasks, actors, objects, workflows, pipelines and services."""
