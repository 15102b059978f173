"""The traces of a private node, and the variables of OpenTelemetry. Each collector is a mock on loopback."""

import gzip
import json
import os
import threading
from collections.abc import Iterator
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple
from unittest.mock import patch

from served import Served

from support import TestCase, eventually

SERVICE = """
class Greeter:
    def greet(self) -> str:
        return "Hello"
"""
SCRIPT = f"""
import http.client, mobula
{SERVICE}
with mobula.serving.start(Greeter, listen=0) as service:
    connection = http.client.HTTPConnection(service.url.removeprefix("http://"))
    connection.request("POST", "/greet", "{{}}", {{"Content-Type": "application/json"}})
    print(connection.getresponse().read().decode())
"""
# With this, only the stop of the node exports.
AN_HOUR_MS = "3600000"


class Export(NamedTuple):
    path: str
    headers: Message
    body: bytes


class Collector(ThreadingHTTPServer):
    def __init__(self, redirect: str | None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.redirect = redirect
        self.exports: list[Export] = []

    def spans(self) -> Iterator[dict[str, Any]]:
        for export in self.exports:
            yield from json.loads(export.body)["resourceSpans"][0]["scopeSpans"][0]["spans"]

    def paths_requested(self) -> list[str]:
        attributes = [
            pair for span in self.spans() if span["name"] == "request" for pair in span["attributes"]
        ]
        return [pair["value"]["stringValue"] for pair in attributes if pair["key"] == "path"]


class Handler(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.exports.append(Export(self.path, self.headers, body))
        self.send_response(307 if self.server.redirect else 200)
        if self.server.redirect:
            self.send_header("Location", self.server.redirect)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Traces(TestCase):
    def setUp(self) -> None:
        super().setUp()
        variables = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
        variables = {name: value for name, value in variables.items() if name.lower() != "no_proxy"}
        patched = patch.dict(os.environ, variables, clear=True)
        patched.start()
        self.addCleanup(patched.stop)

    def collector(self, redirect: str | None = None) -> Collector:
        server = Collector(redirect)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def run_script(self, **variables: str) -> str:
        """Returns its log."""
        done = self.run_program(SCRIPT, OTEL_BSP_SCHEDULE_DELAY=AN_HOUR_MS, **variables)
        self.assertEqual((done.returncode, done.stdout), (0, '"Hello"\n'), done.stderr)
        return done.stderr

    def test_a_script_exports_as_it_ends_and_the_variables_for_traces_have_precedence(self) -> None:
        general = self.collector()
        own = self.collector()
        log = self.run_script(
            OTEL_EXPORTER_OTLP_ENDPOINT=general.url,
            OTEL_EXPORTER_OTLP_HEADERS="x-tenant=general",
            OTEL_EXPORTER_OTLP_PROTOCOL="grpc",
            OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=f"{own.url}/spans",
            OTEL_EXPORTER_OTLP_TRACES_HEADERS="x-tenant=a%20b",
            OTEL_EXPORTER_OTLP_TRACES_PROTOCOL="http/json",
        )
        self.assertEqual(
            [(export.path, export.headers["x-tenant"]) for export in own.exports], [("/spans", "a b")]
        )
        self.assertEqual(own.paths_requested(), ["/greet"])
        self.assertEqual((general.exports, log), ([], ""))

    def test_mobula_serve_exports(self) -> None:
        collector = self.collector()
        os.environ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"] = collector.url
        served = Served(self.addCleanup, "serve", "greeter.py:Greeter", files={"greeter.py": SERVICE})
        self.assertEqual(served.ask("/greet", {}).json, "Hello")
        eventually(lambda: "/greet" in collector.paths_requested())
        self.assertEqual({export.path for export in collector.exports}, {"/"})

    def test_the_variables_choose_protobuf_and_gzip(self) -> None:
        collector = self.collector()
        self.run_script(
            OTEL_EXPORTER_OTLP_ENDPOINT=f"{collector.url}/tenant/",
            OTEL_EXPORTER_OTLP_PROTOCOL="http/protobuf",
            OTEL_EXPORTER_OTLP_COMPRESSION="gzip",
        )
        [export] = collector.exports
        self.assertEqual(export.path, "/tenant/v1/traces")
        self.assertEqual(export.headers["Content-Type"], "application/x-protobuf")
        # The name of a span is its field 5, here with 7 bytes.
        self.assertIn(b"\x2a\x07request", gzip.decompress(export.body))

    def test_a_script_runs_beside_unusable_variables_and_logs_no_secret(self) -> None:
        collector = self.collector()
        with_password = collector.url.replace("//", "//me:hunter2@")
        log = self.run_script(OTEL_EXPORTER_OTLP_ENDPOINT=with_password)
        self.assertIn("cannot export traces", log)
        self.assertNotIn("hunter2", log)
        self.assertEqual(collector.exports, [])

    def test_the_variables_turn_the_export_off(self) -> None:
        collector = self.collector()
        for variables in {"OTEL_TRACES_EXPORTER": "none"}, {"OTEL_EXPORTER_OTLP_TRACES_PROTOCOL": "grpc"}:
            with self.subTest(variables):
                log = self.run_script(OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=collector.url, **variables)
                self.assertEqual((collector.exports, log), ([], ""))

    def test_the_headers_for_one_collector_are_not_sent_to_another(self) -> None:
        chosen = self.collector()
        log = self.run_script(
            MOBULA_OTLP=chosen.url,
            OTEL_EXPORTER_OTLP_ENDPOINT=self.collector().url,
            OTEL_EXPORTER_OTLP_HEADERS="x-token=secret",
        )
        [export] = chosen.exports
        self.assertEqual(
            (export.headers["x-token"], export.headers["Content-Type"]), (None, "application/json")
        )
        self.assertIn("are for another collector", log)

    def test_neither_a_proxy_nor_a_redirect_gets_the_spans(self) -> None:
        other = self.collector()
        collector = self.collector(redirect=other.url)
        log = self.run_script(MOBULA_OTLP=collector.url, http_proxy=other.url, HTTP_PROXY=other.url)
        self.assertEqual((collector.paths_requested(), other.exports), (["/greet"], []))
        self.assertIn("the collector answers 307", log)
