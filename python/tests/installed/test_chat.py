"""`flow.chat` and the policy for providers, against a provider that is unkind."""

import json
import os
import socket
import subprocess
import tempfile
import threading
import time
import unittest
import uuid
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import mobula
from agents_model import Model
from chat_app import ask
from mobula._durable import providers
from mobula._durable.chat import Chat
from mobula._durable.providers import Failure, ModelOptions
from mobula._openai_client import ModelServer, NoAnswer, retry_after
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, TestCase

ADVICE = "do not refund unless the manager agrees"
QUICK = {"pauses": (0.01, 0.01)}
# It leads to this machine, but Mobula takes it for another.
OTHER_HOST = "127.1"


def proxy_variables(port):
    return {"http_proxy": f"http://127.0.0.1:{port}", "no_proxy": ""}


class OnNode(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal, cls.model = Path(folder.name, "chat.db"), Model(None, cls.addClassCleanup)
        # Nobody listens at this proxy, so all tests show that loopback does without it.
        proxy = socket.socket()
        cls.addClassCleanup(proxy.close)
        proxy.bind(("127.0.0.1", 0))
        with mock.patch.dict(os.environ, proxy_variables(proxy.getsockname()[1])):
            mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def talk(self, *mishaps, say=ADVICE, **manners):
        return self.model.conversation([{"say": say, "first": mishaps}], **manners)

    def start(self, url, messages="Hi", fields=None, budget=20_000, **options):
        call = url, messages, fields or {"max_tokens": 5_000}, {**QUICK, **options}
        return ask.start(uuid.uuid4().hex, call, budget={"tokens": budget})

    def used(self, run):
        command = [find_binary(), "flows", f"--journal={self.journal}", "--json", "show", run.id]
        return json.loads(subprocess.check_output(command))["used"].get("tokens", 0)

    def reservation(self, talk):
        return 5_000 + len(json.dumps(talk.ledger[0].request, separators=(",", ":"))) + 64

    def test_an_answer_has_its_calls_and_its_usage(self):
        talk = self.talk(say=[["look", {"a": 1}], ["pay", {"to": "anna"}]])
        run = self.start(talk.url)
        answer = run.result(PATIENCE_S)
        calls = [(it["id"], *it["function"].values()) for it in answer.message["tool_calls"]]
        self.assertEqual(calls, [("call-0-0", "look", '{"a": 1}'), ("call-0-1", "pay", '{"to": "anna"}')])
        self.assertEqual((answer.finish_reason, answer.completion_tokens), ("tool_calls", 2))
        self.assertEqual([self.used(run), answer.prompt_tokens + 2], [talk.billed] * 2)
        self.assertEqual(talk.ledger[0].headers["X-Affinity-Key"], run.id)

    def test_half_an_answer_is_asked_for_again_and_costs_its_reservation(self):
        talks = {it: self.talk(it) for it in ("cut", "cut-done", "reset", "error", 504)}
        runs = {mishap: self.start(talk.url) for mishap, talk in talks.items()}
        for mishap, talk in talks.items():
            self.assertEqual(runs[mishap].result(PATIENCE_S).text, ADVICE)
            self.assertEqual(talk.outcomes, [mishap, "answered"])
            self.assertEqual(self.used(runs[mishap]), self.reservation(talk) + talk.ledger[1].billed)

    def test_an_answer_without_usage_costs_its_reservation(self):
        run = self.start((talk := self.talk(omits_usage=True)).url)
        self.assertEqual(run.result(PATIENCE_S), mobula.Completion(ADVICE, [], "stop"))
        self.assertEqual(self.used(run), self.reservation(talk))

    def test_an_outage_costs_nothing(self):
        run = self.start((talk := self.talk(500, 502, 503, 529, 429, 408)).url)
        self.assertEqual((run.result(PATIENCE_S).text, self.used(run)), (ADVICE, talk.billed))
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            run = self.start(f"http://127.0.0.1:{closed.getsockname()[1]}/v1", retries=5)
            self.assertRaisesRegex(mobula.WorkflowFailed, "ConnectError", run.result, PATIENCE_S)
        self.assertEqual(self.used(run), 0)

    def test_another_host_is_asked_through_the_proxy(self):
        run = self.start((talk := self.talk()).url.replace("127.0.0.1", OTHER_HOST), retries=0)
        self.assertRaisesRegex(mobula.WorkflowFailed, "ConnectError", run.result, PATIENCE_S)
        self.assertEqual((talk.outcomes, self.used(run)), ([], 0))

    def test_a_request_whose_connection_breaks_may_have_run(self):
        run = self.start((talk := self.talk("reset")).url, retries=0)
        self.assertRaisesRegex(mobula.WorkflowFailed, "ConnectionResetError", run.result, PATIENCE_S)
        self.assertEqual(self.used(run), self.reservation(talk))

    def test_only_a_line_feed_ends_an_event(self):
        text = "one\u2028two\x85three"
        self.assertEqual(self.start(self.talk(say=text).url).result(PATIENCE_S).text, text)

    def test_a_password_in_the_url_is_not_sent(self):
        self.start((talk := self.talk()).url.replace("//", "//anna:secret@")).result(PATIENCE_S)
        self.assertNotIn("Authorization", talk.ledger[0].headers)

    def test_a_refusal_is_final_and_costs_nothing(self):
        run = self.start((talk := self.talk(400)).url)
        self.assertRaisesRegex(mobula.WorkflowFailed, "the model answered 400", run.result, PATIENCE_S)
        self.assertEqual((talk.outcomes, self.used(run)), ([400], 0))

    def test_the_next_attempt_waits_as_long_as_the_provider_asks(self):
        talk = self.talk([429, {"Retry-After": "1"}])
        self.start(talk.url).result(PATIENCE_S)
        self.assertGreater(talk.ledger[1].at - talk.ledger[0].at, 0.99)

    def test_keep_alives_do_not_put_off_the_timeout(self):
        talk = self.model.conversation([{"say": ADVICE, "first": ["hang"]}])
        run = self.start(talk.url, timeout=1, retries=0)
        self.assertRaisesRegex(mobula.WorkflowFailed, "no result within 1s", run.result, PATIENCE_S)
        self.assertEqual(Chat(talk.url, None, "Hi", 5_000, {}, "").timeout, 1_100)

    def test_a_reasoning_model_takes_either_name_of_the_limit(self):
        for name, outcomes in ("max_tokens", [400, "answered"]), ("max_completion_tokens", ["answered"]):
            run = self.start((talk := self.talk(is_reasoning=True)).url, fields={name: 3}, retries=0)
            answer = run.result(PATIENCE_S)
            self.assertEqual((answer.text, answer.finish_reason), ("do not refund", "length"))
            self.assertEqual((talk.outcomes, self.used(run)), (outcomes, talk.billed))

    def test_split_characters_are_joined(self):
        run = self.start(self.talk(say="é😀😀 ok", splits=True).url)
        self.assertEqual(run.result(PATIENCE_S).text, "é😀😀 ok")
        self.assertEqual([it.value for it in run.read() if it.type == "item"], ["é", "😀", "😀", " ok"])
        run = self.start(self.talk(say=[["say", {"text": "😀"}]], splits=True).url)
        self.assertEqual(run.result(PATIENCE_S).tool_calls[0]["function"]["arguments"], '{"text": "😀"}')

    def test_a_photo_fits_a_small_budget(self):
        photo = {"type": "image_url", "image_url": {"url": f"data:image/jpeg;base64,{'A' * 400_000}"}}
        run = self.start((talk := self.talk()).url, [{"role": "user", "content": [photo]}])
        self.assertEqual((run.result(PATIENCE_S).text, self.used(run)), (ADVICE, talk.billed))


def error_named(name, cause=None, **attributes):
    error = type(name, (Exception,), attributes)()
    error.__cause__ = cause
    return error


class Policy(unittest.TestCase):
    def test_only_a_request_that_was_certainly_not_served_is_free(self):
        busy = SimpleNamespace(status_code=429, headers={"Retry-After": "20"})
        after_fallback = error_named("ValueError")
        after_fallback.__context__ = ConnectionRefusedError()
        for error, failure in [
            (error_named("APIConnectionError", error_named("ConnectError")), Failure(True)),
            (error_named("APITimeoutError", error_named("ConnectTimeout", TimeoutError())), Failure(True)),
            (socket.gaierror(), Failure(True)),
            (
                error_named("Wrapped", error_named("Status", response=busy), status_code=429),
                (True, False, 20),
            ),
            (error_named("BadRequestError", status_code=400), Failure(True, True)),
            (error_named("Gateway", status_code=504), Failure()),
            (error_named("Wrapped", error_named("ReadError"), status_code=500), Failure()),
            (error_named("Wrapped", status_code=400, in_stream=True), Failure()),
            (after_fallback, Failure()),
            (error_named("BaseExceptionGroup", exceptions=[socket.gaierror(), TimeoutError()]), Failure()),
        ]:
            self.assertEqual(Failure.of(error), failure, error)

    def test_each_form_of_retry_after_is_read(self):
        for value, seconds in {
            "2.5": 2.5,
            "1e9": 3_600,
            formatdate(0): 0,
            "-1": None,
            "nan": None,
            "": None,
        }.items():
            self.assertEqual(retry_after({"Retry-After": value}), seconds, value)
        self.assertEqual(retry_after({"retry-after-ms": "250", "retry-after": "1"}), 0.25)
        self.assertTrue(1_000 < retry_after({"retry-after": formatdate(time.time() + 2_000)}) <= 2_000)

    def test_only_images_and_sounds_reserve_less_than_their_bytes(self):
        data = "A" * 160_000
        for part, tokens in [
            ({"image_url": f"data:image/png;base64,{data}"}, 5_000),
            ({"media_type": "image/png", "data": data}, 5_000),
            ({"input_audio": {"format": "wav", "data": data}}, 10_000),
            ({"file_data": f"data:application/pdf;base64,{data}"}, 160_000),
            ({"text": f"data:image/png;base64,{data}"}, 160_000),
        ]:
            self.assertIn(providers.most_tokens([part]) - tokens, range(100))

    def test_only_a_limit_that_mobula_has_imposed_is_an_error(self):
        providers.check_finish("length")
        self.assertRaisesRegex(providers.AnswerTooLong, "to 9 tokens", providers.check_finish, "length", 9)

    def test_options_that_cannot_act_are_refused(self):
        for options in {"timeout": 0}, {"timeout": "1"}, {"pauses": 1}, {"pauses": (2, 1)}:
            self.assertRaisesRegex(
                (TypeError, ValueError), f"`{next(iter(options))}`", ModelOptions, **options
            )
        for limit, fields, why in [
            (None, {}, "one limit"),
            (1, {"max_completion_tokens": 1}, "one limit"),
            (1, {"timeout": 5}, r"flow.options\(timeout="),
        ]:
            self.assertRaisesRegex(TypeError, why, Chat, "pool", None, "Hi", limit, fields, "")


class KeptConnections(BaseHTTPRequestHandler):
    """Answers with the path, or not at all if the request is empty."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        if not self.rfile.read(int(self.headers["content-length"])):
            self.close_connection = True
            return self.rfile.read(1)
        body = json.dumps(self.path).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))


class Pipelines(TestCase):
    def setUp(self):
        super().setUp()
        listener = ThreadingHTTPServer(("127.0.0.1", 0), KeptConnections)
        threading.Thread(target=listener.serve_forever, args=[0.01]).start()
        self.addCleanup(listener.server_close)
        self.addCleanup(listener.shutdown)
        self.port = listener.server_port

    def test_only_the_servers_of_others_on_other_hosts_are_asked_through_the_proxy(self):
        source = f"""
            from mobula._data.generate import Endpoint, Generate
            for host, service in ("{OTHER_HOST}", ""), ("{OTHER_HOST}", "pool"), ("127.0.0.1", ""):
                endpoint = Endpoint(f"http://{{host}}:{self.port}/v1", "", service)
                print(Generate(endpoint, "{{a}}", None, "b", {{}}, {PATIENCE_S})._complete(b"1"))
        """
        done = self.run_program(source, **proxy_variables(self.port))
        # Only a proxy is told the whole URL.
        path = "/v1/chat/completions"
        expected = [f"http://{OTHER_HOST}:{self.port}{path}", path, path]
        self.assertEqual(done.stdout.split(), expected, done.stderr)

    def test_a_host_in_no_proxy_is_reached_whatever_kind_the_proxy_has(self):
        source = f"""
            from mobula._openai_client import ModelServer
            print(ModelServer("http://{OTHER_HOST}:{self.port}/v1", None).complete(b"1", {PATIENCE_S}))
        """
        done = self.run_program(source, all_proxy="socks://127.0.0.1:1", no_proxy=f"{OTHER_HOST}:{self.port}")
        self.assertEqual(done.stdout.strip(), "/v1/chat/completions", done.stderr)

    def test_a_key_from_a_file_is_sent_without_its_line_feed(self):
        request = ModelServer(f"http://127.0.0.1:{self.port}/v1", "secret\n").request(b"{}", "")
        self.assertEqual(request["headers"]["Authorization"], "Bearer secret")

    def test_the_url_is_not_logged(self):
        server = ModelServer(f"http://127.0.0.1:{self.port}/v1?key=secret", None)
        with self.assertNoLogs(level="INFO"):
            server.complete(b"{}", PATIENCE_S)

    def test_a_program_that_asks_no_model_does_not_import_the_client(self):
        done = self.run_program("import sys, mobula.durable, mobula.llm; print('httpx2' in sys.modules)")
        self.assertEqual(done.stdout.strip(), "False", done.stderr)

    def test_each_request_has_the_query_of_the_base_url_and_its_own_timeout(self):
        server = ModelServer(f"http://127.0.0.1:{self.port}/v1?api-version=1", None)
        self.assertEqual(server.complete(b"{}", PATIENCE_S), "/v1/chat/completions?api-version=1")
        began = time.monotonic()
        self.assertRaisesRegex(NoAnswer, "timed out", server.complete, b"", 0.05)
        self.assertLess(time.monotonic() - began, PATIENCE_S)
