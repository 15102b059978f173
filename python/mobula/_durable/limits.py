"""The limits of workflows that their Python side enforces. The others are those of the node."""

from .._text import shown

VALUE_BYTES_MAX = 512 << 10
RESULT_BYTES_MAX = 16 << 20
STREAM_BYTES_MAX = 64 << 20
PUBLISHED_BYTES_MAX = 128 << 10
#: The size from which nothing more is added to an answer to the node, far below that of a frame.
ANSWER_BYTES = 4 << 20
NAME_BYTES_MAX = 255
#: The most retries of a step, and the highest limit of a queue.
COUNT_MAX = 2**32 - 1
#: How long the code of a workflow may hold up the others between two steps.
TURN_S_MAX = 30.0
#: The number of plain functions that one process runs at a time.
THREADS_MAX = 1024


def checked_name(name: str, what: str) -> str:
    """The node has the same limits for ids and kinds."""
    if not isinstance(name, str):
        raise TypeError(f"{what} must be a string, not {name!r}")
    if "\0" in name or len(name.encode()) > NAME_BYTES_MAX:
        raise ValueError(f"{what} can have up to {NAME_BYTES_MAX} bytes and no NUL, unlike {shown(name)}")
    return name
