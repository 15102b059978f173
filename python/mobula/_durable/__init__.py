"""Workflows in Python. The node has the engine; `durable/src/workflow/foreign` is the other side.

`workflows` declares them, and `handles` starts and controls them. In a `worker` process, an `execution`
runs the code of each on a `loop` of its own, and `attempts` runs the bodies of its steps.
"""
