"""The application of the tests. As a script, it runs under plain uvicorn and prints its address."""

import socket
from pathlib import Path

import mobula
import uvicorn
from mcp_app import Account, Counter, refund
from mobula.mcp import offer

tools = mobula.mcp.app(
    offer(Account, read_only=["balance"]),
    offer(Counter, name="counter", actor="counter"),
    offer(Counter, methods=["add"]),
    refund,
    offer(refund, name="case", budget={"tokens": 100}, signals={"clerk": bool}, cancel=True),
    hosts=["tools.test"],
)


async def app(scope, receive, send):
    """Each line of the file `CALLER.plan` spoils one call of that caller: a method and a status."""
    headers = dict(scope.get("headers", ()))
    plan = Path(f"{headers.get(b'x-caller', b'').decode()}.plan")
    method, status, *rest = (plan.read_text().split() if plan.exists() else None) or ["", 0]
    if not method or headers.get(b"mcp-method") != method.encode():
        return await tools(scope, receive, send)
    plan.write_text(" ".join(rest))

    async def lose(message):
        pass

    if status == "502":
        await tools(scope, receive, lose)
    await send({"type": "http.response.start", "status": int(status), "headers": []})
    await send({"type": "http.response.body", "body": b""})


if __name__ == "__main__":
    listener = socket.create_server(("127.0.0.1", 0))
    print(f"listening on http://127.0.0.1:{listener.getsockname()[1]}", flush=True)
    uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([listener])
