"""What the tests offer as tools, and a workflow that calls tools."""

import dataclasses
import datetime as dt
import os
from typing import Any

import mobula
import mobula.mcp


@dataclasses.dataclass
class Claim:
    cents: int
    day: dt.date


@mobula.entity("tools.account")
class Account:
    cents: int = 0

    def deposit(self, cents: int = 1) -> int:
        """Adds money."""
        if cents < 0:
            raise ValueError("only upwards")
        self.cents += cents
        return self.cents

    def balance(self) -> int:
        return self.cents

    def echo(self, key: str, json: Claim) -> Claim:
        return json

    def untyped(self, anything):
        return anything


@mobula.actor
class Counter:
    def __init__(self):
        self.count = 0

    def add(self, amount: int) -> int:
        self.count += amount
        return self.count

    def misreport(self) -> int:
        return "done"

    def crash(self) -> None:
        os._exit(1)


@mobula.workflow("tools.refund/1")
async def refund(flow: mobula.Flow, claim: Claim) -> Claim:
    """Pays money back."""
    approved = await flow.signal("clerk", bool)
    await flow.options(reserve={"tokens": claim.cents}).step(int)
    return Claim(claim.cents if approved else 0, claim.day)


async def call_absent_tool(url: str) -> None:
    await mobula.mcp.call(url, "absent")


@mobula.workflow("tools.enclosing/1")
async def enclosing(flow: mobula.Flow, call: tuple[str, bool]) -> None:
    url, once = call
    await flow.options(once=once).step(call_absent_tool, url)


@mobula.workflow("tools.caller/1")
async def caller(flow: mobula.Flow, call: tuple[str, str, dict[str, Any]]) -> Any:
    result = await mobula.mcp.call(*call, retries=1, headers={"X-Caller": flow.id})
    return result.content[0].text if result.is_error else result.structured_content
