"""A provider with OpenAI's chat completions and Responses API that follows scripts, and is unkind on request.

A script is a list of turns, and the number of answers in a request says which turn is due. A turn is

- a text, in which `{}` stands for the results of all tools, and each word is a token;
- a list of tool calls, each a name and its arguments;
- a status to refuse with, at each attempt;
- or a dict with one of these under "say", and under "first" what happens to the attempts before it.

What can happen to an attempt is a status, a status and its headers as in `[429, {"retry-after": "1"}]`, or

- "cut": the response ends in good order after half of the answer, without a finish reason;
- "cut-done": the same, but a stream of chat completions ends with `[DONE]`;
- "reset": the connection is reset after half of the answer;
- "error": the stream reports an error after half of the answer;
- "hang": keep-alives follow half of the answer, until the client leaves.
"""

import json
import os
import re
import select
import socket
import struct
import threading
import time
import uuid
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

IMAGE_TOKENS = 800
LIMITS = "max_tokens", "max_completion_tokens", "max_output_tokens"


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


class Entry(NamedTuple):
    """One request in the ledger. Its `outcome` is "answered", a status, or a word such as "cut"."""

    request: dict
    outcome: object
    billed: int
    #: Whether the client was told what it was billed.
    is_reported: bool
    #: When it arrived, by `time.time`.
    at: float
    headers: object


@dataclass
class Conversation:
    """A base URL with its own ledger and its own count of attempts."""

    url: str
    #: Without one, the first message of the user is the script, in JSON.
    script: list = None
    #: Refuses `max_tokens`, as OpenAI's reasoning models do.
    is_reasoning: bool = False
    #: Reports no usage, even on request.
    omits_usage: bool = False
    #: Splits characters: their bytes over chunks of HTTP, and surrogate pairs over events.
    splits: bool = False
    #: Bills the most that a request could cost, in place of a token for four bytes and one for each word.
    bills_most: bool = False
    ledger: list = field(default_factory=list)
    attempts: Counter = field(default_factory=Counter)

    @property
    def billed(self):
        return sum(it.billed for it in self.ledger)

    @property
    def outcomes(self):
        return [it.outcome for it in self.ledger]

    def next_turn(self, messages):
        """Returns the number of the turn that is due, what it says, and what happens to this attempt."""
        prompt = next(text_of(it["content"]) for it in messages if it["role"] == "user")
        number = sum(it["role"] == "assistant" for it in messages)
        turn = (self.script or json.loads(prompt))[number]
        turn = turn if isinstance(turn, dict) else {"say": turn}
        self.attempts[prompt, number] += 1
        mishaps = turn.get("first", [])[self.attempts[prompt, number] - 1 :]
        return number, turn["say"], next(iter(mishaps), turn["say"] if isinstance(turn["say"], int) else None)


class Model(ThreadingHTTPServer):
    """The server. Its own `url` takes scripts as prompts, bills the most, and notes calls in the `folder`."""

    request_queue_size = 256

    def __init__(self, folder, add_cleanup):
        super().__init__(("127.0.0.1", 0), Handler)
        self.folder, self.url = folder, f"http://127.0.0.1:{self.server_port}/v1"
        self.requests, self.bills = [], []
        self.conversations = {"v1": Conversation(self.url, bills_most=True)}
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        add_cleanup(self.server_close)
        add_cleanup(self.shutdown)

    def conversation(self, script=None, **manners):
        """Begins a `Conversation`. Two with the same script behave alike."""
        name = uuid.uuid4().hex
        url = f"http://127.0.0.1:{self.server_port}/{name}/v1"
        return self.conversations.setdefault(name, Conversation(url, script, **manners))


class Answer(NamedTuple):
    #: The pieces of the text, or of the arguments of the last call.
    pieces: list
    calls: list = ()
    reason: str = "stop"
    #: The tokens of the prompt and of the answer, if they are reported.
    usage: tuple = None

    @property
    def text(self):
        return "".join(self.pieces).encode("utf-16", "surrogatepass").decode("utf-16")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        request, at = json.loads(body), time.time()
        talk = self.server.conversations[self.path.split("/")[1]]
        self.server.requests.append(request)

        def record(outcome, billed=0, is_reported=True):
            talk.ledger.append(Entry(request, outcome, billed, is_reported, at, self.headers))

        if talk.is_reasoning and "max_tokens" in request:
            record(400)
            message = "`max_tokens` is not supported by this model, which takes `max_completion_tokens`"
            return self.refuse(400, message=message, param="max_tokens", code="unsupported_parameter")
        messages = request.get("messages") or messages_of(request["input"])
        number, said, mishap = talk.next_turn(messages)
        if isinstance(mishap, (int, list, tuple)):
            status, headers = (mishap, {}) if isinstance(mishap, int) else mishap
            record(status)
            return self.refuse(status, headers, message="as asked")

        limit = next((request[it] for it in LIMITS if request.get(it)), 10**6)
        answer = answer_to(messages, number, said, limit)
        usage = (len(body), limit) if talk.bills_most else (prompt_tokens(body), len(answer.pieces))
        is_asked = (request.get("stream_options") or {}).get("include_usage")
        is_reported = not talk.omits_usage and bool(
            is_asked or "input" in request or not request.get("stream")
        )
        record(mishap or "answered", sum(usage), is_reported and not mishap)
        self.server.bills.append(sum(usage))
        if self.server.folder:
            note(self.server.folder, f"model-{number}", self.headers["x-pid"])
        pieces = [half for it in answer.pieces for half in halves(it)] if talk.splits else answer.pieces
        answer = answer._replace(pieces=pieces, usage=usage if is_reported else None)
        self.send_answer(request, answer, mishap, talk.splits)

    def send_answer(self, request, answer, mishap=None, splits=False):
        whole, events = (as_response if "input" in request else as_completion)(request.get("model"), answer)
        if request.get("stream"):
            parts = [event_of(it) for it in events]
            half = parts[: max(1, (len(parts) - 2) // 2)]
            failure = {"type": "error", "message": "as asked", "error": {"message": "as asked"}}
            endings = {
                "error": [event_of(failure)],
                "cut-done": [event_of("[DONE]")] * ("input" not in request),
            }
            parts = half + endings.get(mishap, []) if mishap else parts
        else:
            text = encoded(whole)
            parts = [text[: len(text) // 2] if mishap else text]
        if splits:
            parts = [it for part in parts for it in re.split(b"(?<=[\xc0-\xff])", part)]
        kind = "text/event-stream" if request.get("stream") else "application/json"
        self.send(200, {"content-type": kind}, parts, mishap)

    def refuse(self, status, headers=(), **error):
        self.send(status, {"content-type": "application/json", **dict(headers)}, [encoded({"error": error})])

    def send(self, status, headers, parts, mishap=None):
        # The client may have been killed.
        with suppress(OSError):
            self.send_response(status)
            for name, value in {**headers, "transfer-encoding": "chunked", "connection": "close"}.items():
                self.send_header(name, value)
            self.end_headers()
            for part in filter(None, parts):
                self.send_chunk(part)
            while mishap == "hang" and not select.select([self.connection], [], [], 0.05)[0]:
                self.send_chunk(b": keep-alive\n\n" if "stream" in headers["content-type"] else b" ")
            if mishap == "reset":
                self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                self.rfile.close()
                self.connection.close()
            else:
                self.send_chunk(b"")

    def send_chunk(self, data):
        self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))

    def log_message(self, *_):
        pass


def answer_to(messages, number, said, limit):
    if isinstance(said, str):
        results = " ".join(text_of(it["content"]) for it in messages if it["role"] == "tool")
        text, calls = said.replace("{}", results), []
    else:
        calls = [
            {
                "id": f"call-{number}-{index}",
                "name": name,
                "arguments": json.dumps(values, ensure_ascii=False),
            }
            for index, (name, values) in enumerate(said)
        ]
        text = calls[-1]["arguments"]
    pieces = re.split("(?<=.)(?= )", text)
    reason = "length" if len(pieces) > limit else "tool_calls" if calls else "stop"
    answer = Answer(pieces[:limit], calls, reason)
    if calls:
        calls[-1]["arguments"] = answer.text
    return answer


def as_completion(model, answer):
    """Returns an answer of chat completions as a whole, and as the events of a stream."""
    calls = [
        {
            "index": index,
            "id": it["id"],
            "type": "function",
            "function": {"name": it["name"], "arguments": it["arguments"]},
        }
        for index, it in enumerate(answer.calls)
    ]
    if calls:
        *others, last = calls
        begun = {**last, "function": {**last["function"], "arguments": ""}}
        rest = [{"index": last["index"], "function": {"arguments": it}} for it in answer.pieces]
        message, deltas = {"tool_calls": calls}, [{"tool_calls": [it]} for it in (*others, begun, *rest)]
    else:
        message, deltas = {"content": answer.text}, [{"content": it} for it in answer.pieces]
    deltas[0]["role"] = message["role"] = "assistant"
    head, usage = {"id": f"answer-{uuid.uuid4().hex}", "created": 1, "model": model}, {}
    if answer.usage:
        counts = dict(zip(("prompt_tokens", "completion_tokens"), answer.usage))
        usage = {"usage": {**counts, "total_tokens": sum(answer.usage)}}
    chunks = [{"choices": [{"index": 0, "delta": it}]} for it in deltas]
    chunks.append({"choices": [{"index": 0, "delta": {}, "finish_reason": answer.reason}]})
    chunks += [{"choices": [], **usage}] * bool(usage)
    choice = {"index": 0, "message": message, "finish_reason": answer.reason}
    whole = {**head, "object": "chat.completion", "choices": [choice], **usage}
    return whole, [*({**head, "object": "chat.completion.chunk", **it} for it in chunks), "[DONE]"]


def as_response(model, answer):
    """Returns an answer of the Responses API as a whole, and as the events of a stream."""
    part = {"type": "output_text", "text": answer.text, "annotations": []}
    output = [{**it, "type": "function_call", "call_id": it["id"]} for it in answer.calls]
    output = output or [{"type": "message", "id": "text", "role": "assistant", "content": [part]}]
    output = [{**it, "status": "completed"} for it in output]
    head = {"id": "answer", "object": "response", "created_at": 1, "model": model}
    whole = {**head, "output": output, "status": "completed"}
    if answer.reason == "length":
        whole.update(status="incomplete", incomplete_details={"reason": "max_output_tokens"})
    if answer.usage:
        counts = dict(zip(("input_tokens", "output_tokens"), answer.usage))
        whole["usage"] = {**counts, "total_tokens": sum(answer.usage)}
    events = [("created", {"response": {**head, "output": [], "status": "in_progress"}})]
    for index, item in enumerate(output):
        place = {"output_index": index, "item_id": item["id"], "content_index": 0}
        if answer.calls:
            kind, empty = "function_call_arguments", {"arguments": ""}
        else:
            kind, empty = "output_text", {"content": []}
        events.append(("output_item.added", {**place, "item": {**item, **empty}}))
        pieces = answer.pieces if item is output[-1] else [item["arguments"]]
        events += [(f"{kind}.delta", {**place, "delta": it, "logprobs": []}) for it in pieces]
        events.append(("output_item.done", {**place, "item": item}))
    events.append((whole["status"], {"response": whole}))
    return whole, [
        {"type": f"response.{kind}", "sequence_number": number, **fields}
        for number, (kind, fields) in enumerate(events)
    ]


def event_of(value):
    return b"data: %s\n\n" % (value.encode() if isinstance(value, str) else encoded(value))


def encoded(value):
    """JSON in which only the halves of surrogate pairs are escaped."""
    return json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace")


def halves(text):
    """Splits a text in the middle of each character that UTF-16 has as a surrogate pair."""
    data = text.encode("utf-16-le")
    units = "".join(map(chr, struct.unpack(f"<{len(data) // 2}H", data)))
    return re.split("(?<=[\ud800-\udbff])", units)


def prompt_tokens(body):
    text, images = re.subn(rb'data:image/[^"]*', b"", body)
    return len(text) // 4 + images * IMAGE_TOKENS


def messages_of(items):
    """The input of the Responses API as messages. The adjacent items of the model are one answer."""
    messages = []
    for item in [{"role": "user", "content": items}] if isinstance(items, str) else items:
        if item.get("type") == "function_call_output":
            messages.append({"role": "tool", "content": item["output"]})
        elif item.get("role", "assistant") != "assistant":
            messages.append(item)
        elif not messages or messages[-1]["role"] != "assistant":
            messages.append({"role": "assistant"})
    return messages


def text_of(content):
    return content if isinstance(content, str) else "".join(part.get("text", "") for part in content)
