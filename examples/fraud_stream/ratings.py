"""Prints synthetic ratings between traders, in the form of SNAP's `soc-sign-bitcoinotc.csv`.

    python ratings.py [COUNT] > ratings.csv

The columns are source, target, rating (-10 to 10) and time (seconds since 1970), without a header. A few
traders first earn trust and then cheat. The output is always the same, and is sorted by time.
"""

import random
import sys
from collections.abc import Iterator
from math import inf

START_S = 1_289_241_911
ACTIVE_TRADERS = 60


def generate(count: int = 36_000) -> Iterator[str]:
    """Yields the lines, which span about five years whatever their number is."""
    draw, time = random.Random(0), float(START_S)
    honest_deals_left = dict.fromkeys(range(ACTIVE_TRADERS), inf)
    for _ in range(count):
        time += 0.002 + draw.expovariate(count / (5 * 365 * 86_400))
        source, target = draw.sample(list(honest_deals_left), 2)
        honest_deals_left[target] -= 1
        cheats = honest_deals_left[target] < 0
        is_negative = draw.random() < (0.85 if cheats else 0.2 if honest_deals_left[source] < 0 else 0.02)
        rating = draw.choice([-10, -10, -5, -1] if is_negative else [1, 1, 1, 2, 2, 3, 5, 10])
        yield f"{source},{target},{rating},{time:.3f}\n"
        if draw.random() < (0.2 if cheats else 0.1):
            newcomer = max(honest_deals_left) + 1
            del honest_deals_left[target]
            honest_deals_left[newcomer] = draw.randrange(6) if draw.random() < 0.2 else inf


if __name__ == "__main__":
    sys.stdout.writelines(generate(*map(int, sys.argv[1:])))
