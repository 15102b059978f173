"""Workflows and entities in Python. The engine is the node's, in `features/durable/src/workflow/python`.

`workflows` and `entities` declare them, and `handles`, `streams` and `maps` send `requests` to them. A `host`
runs their code, in a `worker` process or in a `crash_test`: an `execution` runs that of each workflow on a
`loop` of its own, `attempts` runs the bodies of its steps, and `transactions` the methods of entities.
`guards`, `randomness` and `fingerprints` keep a replay like the first run, or notice that it is not.
"""
