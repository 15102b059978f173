"""A server with OpenAI's API that does what its last message says. It takes a port and a word to answer."""

import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WORD = sys.argv[2] if len(sys.argv) > 2 else "re"
state = {"is_healthy": True, "closed": 0, "hangs": False, "trials": 0}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    had_upgrade = False

    def do_GET(self):
        if self.path.startswith("/health"):
            self.answer(200 if state["is_healthy"] else 503, {})
        elif self.path == "/v1/echo":
            self.echo()
        else:
            self.answer(200, {"pid": os.getpid(), "gpus": os.environ.get("CUDA_VISIBLE_DEVICES"), **state})

    def do_POST(self):
        if self.path == "/v1/echo":
            return self.echo()
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        state["hangs"] |= "hang" in request
        state["trials"] += "prompt" in request
        if state["hangs"] or "dawdle" in request:
            threading.Event().wait()
        if "prompt" in request:
            return self.answer(200, {})
        if request.get("model", WORD) != WORD and os.environ.get("VLLM_SKIP_MODEL_NAME_VALIDATION") != "1":
            return self.answer(404, {"error": {"message": "no such model"}})
        text = request["messages"][-1]["content"]
        if self.headers["authorization"] != f"Bearer {os.environ['LLAMA_API_KEY']}":
            return self.answer(401, {"error": {"message": "a wrong key"}})
        if "RUNS" in os.environ:
            with open(os.environ["RUNS"], "a") as runs:
                runs.write(f"{text}\n")
        if text == "die":
            os._exit(1)
        if text.startswith("status "):
            return self.answer(int(text.split()[1]), {"error": {"message": "as asked"}})
        state["is_healthy"] &= text != "sicken"
        if request.get("stream"):
            return self.stream()
        choice = {"message": {"role": "assistant", "content": f"{WORD}: {text}"}, "finish_reason": "stop"}
        usage = {"prompt_tokens": len(text.split()), "completion_tokens": 2}
        self.answer(200, {"choices": [choice], "usage": usage, "pid": os.getpid(), "request": request})

    def echo(self):
        """Answers with the headers, and with whether an earlier request on the connection had an upgrade."""
        self.rfile.read(int(self.headers.get("content-length", 0)))
        follows_upgrade, self.had_upgrade = self.had_upgrade, self.had_upgrade or "upgrade" in self.headers
        self.answer(200, {"headers": dict(self.headers), "follows_upgrade": follows_upgrade})

    def stream(self):
        """Sends one event, and waits until the client leaves."""
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        event = f"data: {json.dumps({'pid': os.getpid()})}\n\n".encode()
        self.wfile.write(b"%x\r\n%s\r\n" % (len(event), event))
        self.rfile.read(1)
        self.close_connection = True
        state["closed"] += 1

    def answer(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


if WORD == "broken":
    sys.exit("there are no weights")
ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
