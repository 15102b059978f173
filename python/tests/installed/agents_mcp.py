"""An MCP server on standard input and output with two tools. It takes the folder for its notes."""

import json
import sys
from pathlib import Path

from agents_model import note, notes

SCHEMA = {"type": "object", "properties": {"name": {"type": "string"}}, "required": ["name"]}


def result_of(method, params):
    if method == "initialize":
        about = {"name": "far", "version": "1"}
        return {
            "protocolVersion": params["protocolVersion"],
            "capabilities": {"tools": {}},
            "serverInfo": about,
        }
    if method == "tools/list":
        fetch = {"name": "fetch", "inputSchema": SCHEMA, "annotations": {"readOnlyHint": True}}
        return {"tools": [fetch, {"name": "ship", "inputSchema": SCHEMA}]}
    if method == "tools/call":
        return call(params["name"], params["arguments"]["name"])
    return None


def call(tool, name):
    """After its effect, a call may end the server, or answer with either kind of error."""
    note(sys.argv[1], "pay" if tool == "ship" else name)
    if name == "crash":
        sys.exit()
    if name == "invalid":
        return None
    return {"content": [{"type": "text", "text": name.upper()}], "isError": name == "error"}


if __name__ == "__main__":
    # With this file, the first start after the model has asked for a tool fails.
    if (away := Path(sys.argv[1], "away")).exists() and notes(sys.argv[1]):
        away.unlink()
        sys.exit()
    for request in map(json.loads, sys.stdin):
        if "id" in request:
            result = result_of(request["method"], request.get("params"))
            code = -32602 if request["method"] == "tools/call" else -32601
            answer = {"result": result} if result else {"error": {"code": code, "message": "refused"}}
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **answer}), flush=True)
