"""An MCP server in a thread, whose one tool pays and then goes wrong as the caller's plan says."""

import asyncio
import socket
import threading
from collections import Counter

import pydantic
import uvicorn
from mcp import MCPError, types
from mcp.server import Server
from starlette.responses import Response

# The server checks the header of this argument before it runs the tool.
ARGUMENTS = {"type": "object", "properties": {"id": {"type": "string", "x-mcp-header": "Id"}}}
RECEIPT = {"type": "object", "properties": {"cents": {"type": "integer"}}, "required": ["cents"]}


class Bank:
    """`url` speaks the newest protocol, and `old_url` that with sessions."""

    def __init__(self, add_cleanup):
        #: For each caller, a code of JSON-RPC, a status of HTTP, "invalid", "slow", "continued" or "expired".
        self.plans, self.payments = {}, Counter()
        self.tools = Server(
            "bank", on_list_tools=self.list_tools, on_call_tool=self.pay
        ).streamable_http_app()
        listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}/mcp"
        self.old_url = f"{self.url}?old"
        server = uvicorn.Server(uvicorn.Config(self.app, interface="asgi3", log_level="critical"))
        thread = threading.Thread(target=server.run, args=[[listener]], daemon=True)
        thread.start()
        add_cleanup(thread.join)
        add_cleanup(setattr, server, "should_exit", True)

    async def list_tools(self, context, request):
        return types.ListToolsResult(
            tools=[types.Tool(name="pay", input_schema=ARGUMENTS, output_schema=RECEIPT)]
        )

    async def pay(self, context, request):
        plan = self.plans.get(request.arguments["id"])
        if plan == "continued" and not request.request_state:
            return types.InputRequiredResult(request_state="begun")
        self.payments[request.arguments["id"]] += 1
        if plan == "invalid":
            pydantic.TypeAdapter(int).validate_python("R-17")
        if plan == "slow":
            await asyncio.Event().wait()
        if isinstance(plan, int) and plan < 0:
            raise MCPError(plan, "as asked")
        return types.CallToolResult(content=[], structured_content={"cents": 5})

    async def app(self, scope, receive, send):
        headers = {name.decode(): value.decode() for name, value in scope.get("headers", ())}
        plan = self.plans.get(headers.get("x-caller"))
        if scope.get("query_string") == b"old" and headers.get("mcp-method") == "server/discover":
            return await Response(status_code=400)(scope, receive, send)
        if plan == "expired" and scope["method"] == "POST":
            request = await receive()
            if b"tools/call" in request["body"]:
                del self.plans[headers["x-caller"]]
                others = [it for it in scope["headers"] if it[0] != b"mcp-session-id"]
                scope = {**scope, "headers": [*others, (b"mcp-session-id", b"forgotten")]}
            return await self.tools(scope, repeating(request, receive), send)
        if isinstance(plan, int) and plan > 0 and headers.get("mcp-method") == "tools/call":
            await self.tools(scope, receive, lambda _: asyncio.sleep(0))
            return await Response(status_code=plan)(scope, receive, send)
        await self.tools(scope, receive, send)


def repeating(message, receive):
    """Returns a `receive` that begins with a message which has already been taken."""
    waiting = [message]

    async def receive_again():
        return waiting.pop() if waiting else await receive()

    return receive_again
