"""Stands in for a language model, behind OpenAI's API. It plans by keywords, and quotes what it is given."""

import json
import re
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

# Slow enough to watch it, and to kill it in mid-sentence.
SECONDS_PER_WORD = 0.02


def deltas(request: dict[str, Any]) -> list[dict[str, Any]]:
    last = request["messages"][-1]
    subject = last["content"].rpartition(": ")[2]
    if "response_format" in request:
        keywords = sorted(set(re.findall(r"\w+", subject)), key=lambda word: (-len(word), word))
        return [{"content": json.dumps({"topics": keywords[:3] or ["nothing"]})}]
    if "tools" in request and last["role"] == "user":
        call = {"name": "search", "arguments": json.dumps({"query": subject})}
        return [{"tool_calls": [{"index": 0, "id": "first", "type": "function", "function": call}]}]
    text = last["content"].partition(". ")[0] if last["role"] == "tool" else last["content"].split("\n\n")[0]
    return [{"content": word} for word in re.findall(r"\S+\s*", text)[: request["max_tokens"]]]


class Model(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        answer = deltas(json.loads(body))
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        for delta in answer:
            time.sleep(SECONDS_PER_WORD)
            self.send_event({"choices": [{"delta": delta}]})
        usage = {"prompt_tokens": len(body) // 4, "completion_tokens": len(answer)}
        self.send_event({"choices": [{"delta": {}, "finish_reason": "stop"}], "usage": usage})
        self.wfile.write(b"data: [DONE]\n\n")

    def send_event(self, chunk: dict[str, Any]) -> None:
        self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Model).serve_forever()
