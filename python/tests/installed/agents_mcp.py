"""An MCP server on standard input and output with one tool. It takes the folder for its notes."""

import json
import sys

from agents_model import note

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
        return {"tools": [{"name": "fetch", "description": "Fetches a name.", "inputSchema": SCHEMA}]}
    if method == "tools/call":
        return {"content": [{"type": "text", "text": note(sys.argv[1], params["arguments"]["name"])}]}
    return None


if __name__ == "__main__":
    for request in map(json.loads, sys.stdin):
        if "id" in request:
            result = result_of(request["method"], request.get("params"))
            answer = {"result": result} if result else {"error": {"code": -32601, "message": "unknown"}}
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **answer}), flush=True)
