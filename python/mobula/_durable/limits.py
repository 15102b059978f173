"""The limits of workflows that their Python side enforces. The others are those of the node."""

VALUE_BYTES_MAX = 512 << 10
NAME_BYTES_MAX = 255
#: How long the code of a workflow may hold up the others between two steps.
TURN_S_MAX = 30.0
#: The number of plain functions that one process runs at a time.
THREADS_MAX = 1024
