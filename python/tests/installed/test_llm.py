"""Model servers as replicas, with a scripted server."""

import json
import os
import signal
import subprocess
import sys

import mobula
import openai
from mobula._runtime.driver import find_binary
from mobula.serving import ServiceError
from served import FAKE_MODEL, Served, ask, send

from support import PATIENCE_S, TestCase, WithNode, eventually, get, has_ended

CHAT = "/v1/chat/completions"
CLAIMS = {
    "x-forwarded-for": "192.0.2.1",
    "x-forwarded-proto": "https",
    "x-forwarded-host": "api.example",
    "forwarded": "for=192.0.2.1",
    "x-real-ip": "192.0.2.1",
}


def said(*texts, **fields):
    roles = ["user", "assistant"] * len(texts)
    return {"messages": [{"role": role, "content": text} for role, text in zip(roles, texts)], **fields}


def client_of(llm):
    return openai.OpenAI(base_url=llm.url, api_key=llm.key)


def complete(client, text):
    return client.chat.completions.create(model="any", **said(text)).choices[0].message.content


class Command(TestCase):
    @classmethod
    def setUpClass(cls):
        flags = ["--replicas=2", "--env=RUNS=runs", "--health-timeout=3", "--tokens=tokens"]
        flags += ["--health-path=/health_generate"]
        cls.served = Served(cls.addClassCleanup, "llm", *flags, "--", *FAKE_MODEL, files={"tokens": "mine"})

    def setUp(self):
        eventually(lambda: len({self.ask("/v1/models").json["pid"] for _ in range(20)}) == 2)

    def ask(self, path, body=None, **headers):
        return self.served.ask(path, body, authorization="Bearer mine", **headers)

    def stream(self):
        connection = send(self.served.url, CHAT, said("hi", stream=True), authorization="Bearer mine")
        self.addCleanup(connection.close)
        response = connection.getresponse()
        return connection, response, json.loads(response.readline()[len("data: ") :])["pid"]

    def test_an_adapter_is_not_loaded_into_one_of_several_replicas(self):
        for path in "/v1/load_lora_adapter", "/v1/unload_lora_adapter":
            self.assertEqual(self.ask(path, {"lora_name": "legal"}).status, 409)

    def test_requests_pass_whole_with_the_key_of_the_server_and_only_below_v1(self):
        request = said("é", tools=[{"type": "function"}], min_p=0.1)
        self.assertEqual(self.ask(CHAT, request).json["request"], request)
        self.assertEqual(self.served.ask(CHAT, request).status, 401)
        self.assertEqual([self.ask(it).status for it in ("/slots", "/v1/%2e%2e/slots")], [404, 400])

    def test_an_upgrade_needs_a_get_without_a_body_and_ends_the_use_of_its_connection(self):
        """UC-1."""
        upgrade = {"upgrade": "websocket", "connection": "upgrade, X-Hop", "x_hop": "1", "x_end": "1"}
        posted = self.ask("/v1/echo", b"body", **upgrade).json["headers"]
        self.assertEqual({"upgrade", "connection", "x-hop", "x-end"} & posted.keys(), {"x-end"})
        for _ in range(10):
            echo = self.ask("/v1/echo", **upgrade).json
            self.assertEqual((echo["headers"]["upgrade"], echo["follows_upgrade"]), ("websocket", False))

    def test_a_client_cannot_choose_its_address(self):
        """FH-1."""
        headers = self.ask("/v1/echo", **CLAIMS).json["headers"]
        expected = {"x-forwarded-for": "192.0.2.1, 127.0.0.1", "x-forwarded-proto": "http"}
        self.assertEqual({name: headers[name] for name in CLAIMS if name in headers}, expected)
        headers = self.ask("/v1/echo", connection="x-forwarded-for", **CLAIMS).json["headers"]
        self.assertEqual(headers["x-forwarded-for"], "127.0.0.1")

    def test_a_conversation_stays_with_one_replica(self):
        def replicas_of(topic):
            return {self.ask(CHAT, said(f"topic {topic}", *"ab" * turn)).json["pid"] for turn in range(3)}

        replicas = [replicas_of(topic) for topic in range(30)]
        self.assertEqual(({len(it) for it in replicas}, len(set.union(*replicas))), ({1}, 2))

    def test_the_client_does_not_repeat_what_has_run(self):
        with openai.OpenAI(base_url=f"{self.served.url}/v1", api_key="mine") as client:
            for text, status in [("status 500", "500"), ("die", "502")]:
                self.assertRaisesRegex(openai.InternalServerError, status, complete, client, text)
                self.assertEqual((self.served.folder / "runs").read_text().splitlines().count(text), 1)

    def test_a_server_that_is_killed_ends_its_stream_with_an_error_and_fails_no_later_request(self):
        _, response, pid = self.stream()
        os.kill(pid, signal.SIGKILL)
        self.assertRegex(response.read().decode(), r"event: error\ndata: .*bad_gateway.*\n\n$")
        # Until the kernel has closed all its sockets, a request can still reach the server.
        eventually(lambda: has_ended(pid))
        self.assertEqual({self.ask(CHAT, said(f"topic {n}")).status for n in range(20)}, {200})

    def test_a_client_that_leaves_frees_its_slot_in_the_server(self):
        connection, response, pid = self.stream()
        response.close()
        connection.close()
        eventually(lambda: self.ask("/v1/models").json.items() >= {"pid": pid, "closed": 1}.items())

    def test_a_server_that_stays_unhealthy_is_replaced(self):
        self.ask(CHAT, said("sicken"))
        self.served.await_log("unhealthy for 3s: /health_generate answers 503")
        self.assertEqual({self.ask("/v1/models").json["is_healthy"] for _ in range(20)}, {True})

    def test_a_wrong_command_says_what_is_wrong(self):
        cases = {
            "as in `--port {port}`": FAKE_MODEL[:-1],
            "write `--api-key {key}`": [*FAKE_MODEL, "--api-key=mine"],
            "cannot start no-such-server": ["no-such-server", "{port}"],
            "exit status: 1): there are no weights": [*FAKE_MODEL, "broken"],
        }
        for text, words in cases.items():
            command = [find_binary(), "llm", "--listen=0", f"--python={sys.executable}", "--", *words]
            result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
            self.assertEqual(result.returncode, 1)
            self.assertIn(text, result.stderr)


class Scripts(WithNode):
    def test_replicas_have_their_own_gpus_and_a_task_reaches_them(self):
        @mobula.task
        def gpus_of(llm):
            with openai.OpenAI(base_url=llm.url, api_key=llm.key) as client:
                return {client.get("/models", cast_to=object)["gpus"] for _ in range(40)}

        with mobula.llm.start("gpus", FAKE_MODEL, replicas=2, gpus=1) as llm:
            self.assertEqual(get(gpus_of.remote(llm)), {"0", "1"})

    def test_a_server_that_hangs_is_replaced_and_one_that_is_slow_stays(self):
        """HG-1."""
        with mobula.llm.start("hung", FAKE_MODEL, timeout=0.5, health_timeout=0.8) as llm:

            def request(path, body=None):
                return ask(llm.url, path, body, authorization=f"Bearer {llm.key}")

            pid = request(CHAT, said("hi")).json["pid"]
            self.assertEqual(request(CHAT, said("hi", dawdle=True)).status, 504)
            eventually(lambda: request("/v1/models").json.items() >= {"pid": pid, "trials": 1}.items())
            self.assertEqual(request(CHAT, said("hi", hang=True)).status, 504)
            eventually(lambda: has_ended(pid) and request(CHAT, said("hi")).status == 200)

    def test_the_base_model_never_answers_for_an_adapter_or_against_the_users_variable(self):
        strict = mobula.Env(variables={"VLLM_SKIP_MODEL_NAME_VALIDATION": "0"})
        for flags, env in (["re", "--enable_lora"], None), ([], strict):
            with mobula.llm.start("lora", [*FAKE_MODEL, *flags], env=env) as llm, client_of(llm) as client:
                self.assertRaises(openai.NotFoundError, complete, client, "hi")

    def test_a_trusted_proxy_names_the_client(self):
        start = mobula.llm.start
        self.assertRaisesRegex(ServiceError, "not the address", start, "no", FAKE_MODEL, trust_proxy="nginx")
        with start("proxied", FAKE_MODEL, trust_proxy=["192.0.2.7", "127.0.0.0/8"]) as llm:
            headers = ask(llm.url, "/v1/echo", authorization=f"Bearer {llm.key}", **CLAIMS).json["headers"]
        self.assertEqual({name: headers[name] for name in CLAIMS}, CLAIMS)

    def test_a_command_is_tried_promoted_and_rolled_back(self):
        with mobula.llm.start("versions", [*FAKE_MODEL, "one"]) as llm, client_of(llm) as client:
            self.assertRaisesRegex(ServiceError, "there are no weights", llm.update, [*FAKE_MODEL, "broken"])
            llm.canary([*FAKE_MODEL, "two"], 0.5)
            words = {"".join(complete(client, f"topic {n}")[:3] for _ in range(2)) for n in range(20)}
            self.assertEqual(words, {"oneone", "twotwo"})
            mobula.llm.find("versions").promote()
            self.assertEqual(complete(client, "hi"), "two: hi")
            llm.rollback()
            self.assertEqual(complete(client, "hi"), "one: hi")

    def test_a_pipeline_counts_tokens_and_continues_with_another_pool(self):
        runs, out = self.folder / "runs", self.folder / "out"
        reviews = mobula.from_items([{"text": it} for it in [*"abcdefgh", "good one", "status 400", "die"]])

        def write():
            with mobula.llm.start("batch", FAKE_MODEL, env=mobula.Env(variables={"RUNS": str(runs)})) as llm:
                summaries = reviews.generate(llm, "{text}", into="summary", concurrency=1, max_tokens=9)
                return summaries.write_parquet(out, bad_rows_max=0.5)

        self.assertEqual((write().bad_rows, write().rows), (2, 9))
        asked = runs.read_text().splitlines()
        self.assertEqual([asked.count(it) for it in ("good one", "die")], [1, 2])
        last = mobula.read_parquet(out).to_arrow().to_pylist()[-1]
        self.assertEqual(list(last.values()), ["good one", "re: good one", "stop", 2, 2])
