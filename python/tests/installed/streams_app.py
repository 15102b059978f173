"""A stream with two stages, timers and expiry, and a plain loop that computes the same."""

import json
import os
import random
from copy import deepcopy
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from types import SimpleNamespace

from mobula import streams


@dataclass
class Card:
    keep = 0.4
    spent: streams.Sliding = streams.sliding(seconds=1)
    shops: list[int] = field(default_factory=list)
    due: int = 0

    def handle(self, payment, ctx):
        if payment.get("kills") and not os.path.exists(payment["kills"]):
            Path(payment["kills"]).touch()
            os.kill(os.getpid(), 9)
        if payment.get("is_poison"):
            os._exit(3)
        self.spent.add(ctx.time, amount := payment["amount"])
        self.shops.append(payment["shop"])
        ctx.emit({"shop": payment["shop"], "sum": self.spent.at(ctx.time).sum, "shops": self.shops})
        if amount < 30:
            ctx.cancel_wake(self.due)
            self.due = ctx.time + 20 * amount
            ctx.wake_at(self.due)
        if amount in (1, 99):
            ctx.forget()
        if amount == 13:
            raise ValueError("unlucky")

    def wake(self, ctx):
        ctx.emit({"shop": self.shops[-1], "woken": ctx.key})
        ctx.emit({"shop": 0, "again": ctx.key})
        if ctx.time % 3 == 0:
            ctx.wake_at(ctx.time + 1)


@dataclass
class Shop:
    events: int = 0

    def handle(self, event, ctx):
        self.events += 1
        ctx.emit({**event, "number": self.events, "at": ctx.time})

    def view(self, now):
        return {"seen": self.events}


def features(source):
    source = source.time("time").disorder(0.05).idle_after(inf)
    return source.by("card", Card).by("shop", Shop).bad_rows_max(1).checkpoint_interval(0.05)


def payments(count):
    """They are slightly out of order. The last one is so much later that all timers fire before it."""
    draw = random.Random(count).randrange
    made = [
        {"time": 10 * (n + draw(4)), "card": f"é{draw(30)}", "shop": draw(5), "amount": draw(100)}
        for n in range(count)
    ]
    return [*made, {"time": 10**7, "card": "last", "shop": 9, "amount": 50}]


def expected(payments):
    timed = sorted(((it["time"], it) for it in payments), key=lambda it: it[0])
    return [event for _, event in loop(Shop, "shop", inf, loop(Card, "card", 400, timed))]


def loop(cls, key_field, keep, events):
    actors, last, timers, outputs = {}, {}, set(), []

    def forget(key):
        del actors[key]
        timers.difference_update([it for it in timers if it[1] == key])

    def call(handler, key, time, *event):
        later, ctx = [], SimpleNamespace(key=key, time=time)
        ctx.emit = lambda it: later.append((outputs.append, (time, json.loads(json.dumps(it)))))
        ctx.wake_at = lambda at: later.append((timers.add, (max(at, time + 1), key)))
        ctx.cancel_wake = lambda at: later.append((timers.discard, (at, key)))
        ctx.forget = lambda: later.append((forget, key))
        before = deepcopy(actors[key])
        try:
            handler(actors[key], *event, ctx)
        except ValueError:
            actors[key] = before
            return
        for function, argument in later:
            function(argument)

    for time, event in events:
        while timers and min(timers)[0] <= time:
            timers.remove(timer := min(timers))
            call(cls.wake, timer[1], timer[0])
        key = str(event[key_field])
        if key not in actors or (time - last[key] >= keep and all(it[1] != key for it in timers)):
            actors[key] = cls()
        last[key] = time
        call(cls.handle, key, time, event)
    return outputs


def append(path, events):
    with open(path, "a") as file:
        file.writelines(f"{json.dumps(event)}\n" for event in events)
    return path


def written(folder):
    return [
        json.loads(it) for file in sorted(folder.glob("*.jsonl")) for it in file.read_bytes().splitlines()
    ]
