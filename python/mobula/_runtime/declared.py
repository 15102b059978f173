"""What `init` needs to know about the workflows and streams of this program. `_durable` fills it in."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable

#: Whether a worker is importing the code, which must not start or use a node meanwhile.
is_importing = False
#: Returns the files and modules that have declared something.
sources: Callable[[], list[str]] = list


def node_flags() -> list[str]:
    """Returns the flags with which a node opens its journal, and imports the `sources`."""
    folders = [os.path.abspath(folder) for folder in sys.path if isinstance(folder, str)]
    return [*(f"--app={source}" for source in sources()), *(f"--app-folder={it}" for it in folders)]


def check_not_importing() -> None:
    if is_importing:
        raise RuntimeError(
            "the node imports this file for its workflows and streams, so put what starts or uses a node "
            'under `if __name__ == "__main__":`'
        )
