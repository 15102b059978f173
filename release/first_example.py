"""What `release/check` runs with each installed package: tasks and an actor, on a node of its own."""

import sys
from pathlib import Path

import mobula


@mobula.task
def square(n: int) -> int:
    return n * n


@mobula.actor
class Counter:
    def __init__(self) -> None:
        self.total = 0

    def add(self, n: int) -> int:
        self.total += n
        return self.total


assert Path(mobula.__file__).is_relative_to(sys.prefix), f"{mobula.__file__} is not the installed package"
squares = mobula.get([square.remote(n) for n in range(4)], timeout=120)
counter = Counter.remote()
totals = mobula.get([counter.add.remote(n) for n in squares], timeout=120)
print(squares, totals)
assert totals == [0, 1, 5, 14]
