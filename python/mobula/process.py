"""Python classes as the actors of a program in Rust.

`docs/guides/python/inside-rust.md` of Mobula describes their use.

from mobula.process import Actor, serve

class Counter(Actor):
    def __init__(self, n):
        self.n = n

    def get(self):
        return self.n

serve(Counter)

A node starts this program (`Program::python("counter.py")`), and sends it the messages of a protocol in
Rust, such as `Get(Reply<i64>)`.
"""

from ._process.actor import Actor, Device, batched
from ._process.answer import Answer
from ._process.refs import Ref
from ._process.rights import Reply
from ._process.run import serve
from ._process.values import CallError, Err, Ok, Rejected, Unknown

__all__ = [
    "Actor",
    "Answer",
    "CallError",
    "Device",
    "Err",
    "Ok",
    "Ref",
    "Rejected",
    "Reply",
    "Unknown",
    "batched",
    "serve",
]
