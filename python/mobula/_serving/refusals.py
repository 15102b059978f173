"""The errors about services on which this package acts."""

from __future__ import annotations

from enum import Enum


class Refusal(Enum):
    """Nodes of all releases send these as text; see `features/serve/src/python`."""

    NO_SERVICE = "there is no service named {}:"
    NO_CONTROLLER = "no node controls the service {} at the moment"
    NAME_TAKEN = "a service with the name {} runs already"

    def matches(self, error: Exception | str, service: str) -> bool:
        """Whether an error says this of the service. It may quote the same error about another service."""
        return self.value.format(service) in str(error)
