"""Answers questions about a folder of documents, on a page that shows the work as it happens.

Kill it at any point and start it again: the page continues where it was.
"""

from __future__ import annotations

import argparse
import json
import secrets
import sys
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import mobula
from research_team import Job, planner

HERE = Path(__file__).resolve().parent
BUDGET = {"tokens": 100_000}


class Page(BaseHTTPRequestHandler):
    library: Path
    model_server: str

    def do_GET(self) -> None:
        if not self.path.startswith("/runs/"):
            return self.answer("text/html; charset=utf-8", (HERE / "page.html").read_bytes())
        self.answer("text/event-stream")
        with suppress(ConnectionError):
            for events in planner.at(self.path.removeprefix("/runs/")).sse(self.headers["Last-Event-ID"]):
                self.wfile.write(events)

    def do_POST(self) -> None:
        # A page of another site cannot send this type without asking first.
        if self.headers["Content-Type"] != "application/json":
            return self.send_error(415)
        try:
            value = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)))
            if self.path == "/runs":
                job = Job(value, self.library, self.model_server)
                run = planner.start(secrets.token_hex(8), job, budget=BUDGET)
            else:
                run = planner.at(self.path.removeprefix("/runs/"))
                run.signal("approve", value, key="decision")
        except (ValueError, mobula.MobulaError) as error:
            return self.send_error(422, explain=str(error))
        self.answer("application/json", json.dumps(run.id).encode())

    def log_request(self, code: int | str = "", size: int | str = "") -> None:
        pass

    def answer(self, content_type: str, body: bytes = b"") -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.send_header("Cache-Control", "no-cache")
        self.end_headers()
        self.wfile.write(body)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--model",
        help="a command that serves a model on {port}, or the base URL of one",
    )
    parser.add_argument("--library", type=Path, default=HERE.parents[1] / "docs", help="Markdown files")
    parser.add_argument("--journal", default="research.db")
    parser.add_argument("--port", type=int, default=8000)
    flags = parser.parse_args()
    if not flags.library.is_dir():
        parser.error(f"--library: {flags.library} is no folder")

    mobula.init(journal=flags.journal)
    model = flags.model or [sys.executable, str(HERE / "scripted_model.py"), "{port}"]
    is_url = isinstance(model, str) and model.startswith(("http://", "https://"))
    Page.model_server = flags.model if is_url else mobula.llm.start("research", model).name
    Page.library = flags.library.resolve()
    with (
        ThreadingHTTPServer(("127.0.0.1", flags.port), Page) as server,
        suppress(KeyboardInterrupt),
    ):
        print(f"http://127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
