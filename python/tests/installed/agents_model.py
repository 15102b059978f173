"""A server with OpenAI's API that follows a script, and bills the most that a request could cost.

The first message of the user is the script, a list of turns in JSON. A turn is a list of tool calls, a
status to refuse with, or a text, in which `{}` stands for the results of all tools.
"""

import json
import os
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


def switch_off_telemetry():
    """Call this before a framework is imported."""
    os.environ.update(OPENAI_AGENTS_DISABLE_TRACING="1", PYDANTIC_AI_NO_BANNER="1")
    os.environ.update(FASTMCP_CHECK_FOR_UPDATES="off", no_proxy="127.0.0.1")


def note(folder, name, pid=None):
    """Records a call, and lets it run until no file `hold NAME` exists."""
    with open(Path(folder, "notes"), "a") as file:
        file.write(f"{name} {pid or os.getpid()}\n")
    while Path(folder, f"hold {name}").exists():
        time.sleep(0.01)
    return name.upper()


def notes(folder, column=0):
    path = Path(folder, "notes")
    return [line.split()[column] for line in path.read_text().splitlines()] if path.exists() else []


def client(url, **options):
    from openai import AsyncOpenAI

    return AsyncOpenAI(base_url=url, api_key="none", default_headers={"X-Pid": str(os.getpid())}, **options)


class Model(ThreadingHTTPServer):
    def __init__(self, folder, add_cleanup):
        super().__init__(("127.0.0.1", 0), Handler)
        self.folder, self.url = folder, f"http://127.0.0.1:{self.server_port}/v1"
        self.requests, self.bills = [], []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        add_cleanup(self.server_close)
        add_cleanup(self.shutdown)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        request = json.loads(body)
        self.server.requests.append(request)
        messages = request.get("messages") or [message_of(it) for it in request["input"]]
        first = next(index for index, it in enumerate(messages) if it["role"] == "user")
        number = sum(it["role"] == "assistant" for it in messages)
        turn = json.loads(messages[first]["content"])[number]
        if isinstance(turn, int):
            return self.answer(turn, "application/json", json.dumps({"error": {"message": "as asked"}}))
        most = next((it for name, it in request.items() if name.startswith("max_")), 10**6)
        usage = {"prompt_tokens": len(body), "completion_tokens": most, "total_tokens": len(body) + most}
        self.server.bills.append(usage["total_tokens"])
        note(self.server.folder, f"model-{number}", self.headers["x-pid"])
        if isinstance(turn, str):
            results = " ".join(text_of(it["content"]) for it in messages if it["role"] == "tool")
            first, *words = turn.replace("{}", results).split(" ")
            deltas = [{"content": it} for it in [first, *(f" {word}" for word in words)]]
            whole, reason = {"content": "".join(it["content"] for it in deltas)}, "stop"
        else:
            whole = {"tool_calls": [tool_call(number, index, *call) for index, call in enumerate(turn)]}
            deltas, reason = [whole], "tool_calls"
        if "input" in request:
            return self.send_response_events(deltas, whole, usage)
        self.send_answer(request, deltas, whole, reason, usage)

    def send_response_events(self, deltas, whole, usage):
        """The same answer in the Responses API, where each word counts against the limit of tokens."""
        calls = whole.get("tool_calls", ())
        output = [{"type": "function_call", "call_id": it["id"], **it["function"]} for it in calls]
        events = [
            {"type": "response.output_text.delta", "delta": it["content"]} for it in deltas if not calls
        ]
        if not calls:
            content = [{"type": "output_text", "text": whole["content"], "annotations": []}]
            output.append({"type": "message", "id": "text", "role": "assistant", "content": content})
        counts = {"input_tokens": usage["prompt_tokens"], "output_tokens": usage["completion_tokens"]}
        response = {
            "id": "answer",
            "output": output,
            "usage": {**counts, "total_tokens": usage["total_tokens"]},
        }
        response["status"] = "incomplete" if len(deltas) > usage["completion_tokens"] else "completed"
        if response["status"] == "incomplete":
            response["incomplete_details"] = {"reason": "max_output_tokens"}
        events.append({"type": f"response.{response['status']}", "response": response})
        self.answer(200, "text/event-stream", "".join(f"data: {json.dumps(it)}\n\n" for it in events))

    def send_answer(self, request, deltas, whole, reason, usage):
        head = {"id": "answer", "created": 1, "model": request["model"]}
        if not request.get("stream"):
            choice = {"index": 0, "message": {"role": "assistant", **whole}, "finish_reason": reason}
            answer = {**head, "object": "chat.completion", "choices": [choice], "usage": usage}
            return self.answer(200, "application/json", json.dumps(answer))
        chunks = [{"choices": [{"index": 0, "delta": it}]} for it in deltas]
        chunks.append({"choices": [{"index": 0, "delta": {}, "finish_reason": reason}]})
        if request.get("stream_options", {}).get("include_usage"):
            chunks.append({"choices": [], "usage": usage})
        events = [json.dumps({**head, "object": "chat.completion.chunk", **it}) for it in chunks]
        self.answer(200, "text/event-stream", "".join(f"data: {it}\n\n" for it in [*events, "[DONE]"]))

    def answer(self, status, kind, text):
        # The client may have been killed.
        with suppress(OSError):
            self.send_response(status)
            self.send_header("content-type", kind)
            self.send_header("content-length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


def tool_call(turn, index, name, arguments):
    function = {"name": name, "arguments": json.dumps(arguments)}
    return {"index": index, "id": f"call-{turn}-{index}", "type": "function", "function": function}


def message_of(item):
    """An item of the Responses API as a message. Each tool call counts as a turn."""
    if item.get("type") == "function_call_output":
        return {"role": "tool", "content": item["output"]}
    return {"role": "assistant", **item}


def text_of(content):
    return content if isinstance(content, str) else "".join(part["text"] for part in content)
