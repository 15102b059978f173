"""`mobula serve` keeps the requests of a class apart, and its versions whole."""

import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

from mobula._runtime.driver import find_binary
from served import Served, load, send

from support import TestCase, eventually

APP = """
    import asyncio, os, threading, time
    from pathlib import Path
    import mobula
    from mobula.serving import idempotent

    def run(name):
        with open(name, "a") as runs:
            runs.write("x")
        return len(Path(name).read_text())

    class App:
        def pid(self):
            return os.getpid()

        def pay(self):
            run("payments")
            os._exit(1)

        @idempotent
        def look(self):
            return run("looks") > 1 or os._exit(1)

        def stick(self):
            run("stuck")
            threading.Event().wait()

        def gather(self, replicas: int):
            Path(f"replica-{os.getpid()}").touch()
            while len(list(Path().glob("replica-*"))) < replicas:
                time.sleep(0.01)

        @mobula.batched(max=8)
        def invert(self, x: list[float]):
            time.sleep(0.002)
            if 0 in x:
                raise ValueError(f"cannot invert {x}")
            return [[1 / one, len(x)] for one in x]

        def rows(self):
            while True:
                yield "x" * 10_000

        async def think(self):
            await asyncio.Event().wait()
            yield

        def odd(self):
            return {"score": float("nan"), "text": "NaN", "large": "x" * (17 << 20)}

        def size(self, image: bytes, label: str = "", scale: int = 1):
            return [len(image) * scale, label]

        def check_health(self):
            if Path(f"sick-{os.getpid()}").exists():
                raise OSError("the database is gone")

        def reconfigure(self, config): ...
"""


def serve(add_cleanup, *flags, source=APP, **options):
    return Served(add_cleanup, "serve", "app.py:App", *flags, files={"app.py": source}, **options)


class Requests(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.served = serve(cls.addClassCleanup)

    def test_a_request_runs_once_unless_its_method_is_declared_idempotent(self):
        answer = self.served.ask("/pay", {}, idempotency_key="7")
        self.assertEqual((answer.status, answer.headers["x-should-retry"]), (502, "false"))
        self.assertEqual((self.served.folder / "payments").read_text(), "x")
        self.assertEqual(self.served.ask("/look", {}).json, True)

    def test_a_bad_row_fails_alone_and_the_metrics_tell_it_from_the_others(self):
        ask, metric = self.served.ask, self.served.metric
        with load(lambda: ask("/invert", 0), 2) as bad, load(lambda: ask("/invert", 4), 8) as good:
            eventually(lambda: len(bad) > 20 and any(it.status == 200 and it.json[1] > 1 for it in good))
        self.assertEqual({(it.status, it.json[0]) for it in good}, {(200, 0.25)})
        self.assertEqual({it.json["error"]["message"] for it in bad}, {"ValueError: cannot invert [0]"})
        counts = [metric("mobula_serve_responses_total", route="/invert", status=it) for it in (200, 500)]
        self.assertEqual(counts, [len(good), len(bad)])

    def test_nan_becomes_null_and_a_large_answer_arrives(self):
        answer = self.served.ask("/odd", {}).json
        self.assertEqual([answer["score"], answer["text"], len(answer["large"])], [None, "NaN", 17 << 20])

    def test_an_upload_takes_its_other_parameters_from_the_query(self):
        self.assertEqual(self.served.ask("/size?label=007&scale=2", b"12345").json, [10, "007"])
        self.assertEqual(self.served.ask("/size?lable=cat", b"12345").error, (422, "lable"))

    def test_a_query_can_name_a_field_of_a_json_body(self):
        self.assertEqual(self.served.ask("/invert?x=4&api-version=1", {}).json[0], 0.25)
        self.assertEqual(self.served.ask("/invert?x=4", {"x": 2}).error, (422, "x"))

    def test_a_silent_stream_sends_its_headers_and_comments(self):
        with closing(send(self.served.url, "/think", {})) as connection:
            self.assertEqual(connection.getresponse().readline(), b": keep-alive\n")

    def test_hooks_are_no_routes_and_a_failed_check_replaces_its_replica(self):
        ask = self.served.ask
        self.assertEqual([ask(it, {}).status for it in ("/check_health", "/reconfigure")], [404, 404])
        sick = ask("/pid", {}).json
        (self.served.folder / f"sick-{sick}").touch()
        self.served.await_log("its health check has failed: OSError: the database is gone")
        eventually(lambda: ask("/pid", {}).json != sick)


class Isolation(TestCase):
    def test_plain_methods_scale_beside_async_and_batched_ones(self):
        served = serve(self.addCleanup, "--replicas=1..3")
        with ThreadPoolExecutor(3) as pool:
            self.assertEqual(list(pool.map(lambda _: served.ask("/gather", 3).status, range(3))), [200] * 3)

    def test_a_call_that_hangs_fails_alone_and_its_replica_is_replaced(self):
        # With this concurrency, other requests wait inside the replica when it begins to hang.
        served = serve(self.addCleanup, "--replicas=2", "--concurrency=4", "--timeout=6")
        with load(lambda: served.ask("/pid", {}), 8) as answers:
            self.assertEqual(served.ask("/stick", {}).status, 504)
        self.assertEqual({it.status for it in answers}, {200})
        self.assertEqual((served.folder / "stuck").read_text(), "x")
        served.await_log("a call probably hangs")
        self.assertRegex(served.log, r"(?s)blocked this replica.*in stick")
        eventually(lambda: len({served.ask("/pid", {}).text for _ in range(20)}) == 2)
        self.assertEqual(served.metric("mobula_serve_replica_failures_total"), 1)

    def test_a_client_that_stops_reading_gives_its_replica_up_to_one_that_waits(self):
        served = serve(self.addCleanup, "--concurrency=1")
        with socket.create_connection(("127.0.0.1", urlsplit(served.url).port)) as stalled:
            stalled.sendall(b"POST /rows HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n")
            stalled.recv(1)
            self.assertEqual(served.ask("/pid", {}).status, 200)
            eventually(lambda: served.metric("mobula_serve_responses_total", route="/rows", status=408))


class Versions(TestCase):
    def test_a_refused_update_stays_refused_and_an_accepted_one_brings_its_routes(self):
        source = """
            import os

            class App:
                def word(self):
                    from words import WORD
                    return WORD, os.getpid()
        """
        files = {"app.py": source, "words.py": "WORD = 1"}
        served = Served(self.addCleanup, "serve", "app.py:App", files=files)
        served.write("app.py", source + "\n            raise ImportError('a broken release')")
        served.write("words.py", "WORD = 2")
        served.reload("the old replicas stay")
        word, pid = served.ask("/word", {}).json
        os.kill(pid, signal.SIGKILL)
        served.await_log("replacing a replica")
        self.assertEqual([word, served.ask("/word", {}).json[0]], [1, 1])

        served.write("app.py", source.replace("word(self)", "term(self, times: int)"))
        served.reload()
        self.assertEqual(served.ask("/term", 1).json[0], 2)
        paths = served.ask("/openapi.json").json["paths"]
        self.assertEqual((list(paths), paths["/term"]["post"]["requestBody"]["required"]), (["/term"], True))
        self.assertNotIn("no part of", served.log)

    def test_a_module_with_a_computed_name_is_reported_once(self):
        source = """
            import importlib, os, sys

            folder = os.path.join(os.path.dirname(__file__), "models")
            os.makedirs(folder, exist_ok=True)
            open(os.path.join(folder, "model.py"), "a").close()
            sys.path.append(folder)
            import model

            class App:
                def rate(self, country: str):
                    return importlib.import_module(f"tax_{country}").RATE
        """
        files = {"app.py": source, "tax_de.py": "RATE = 19", "tax_fr.py": "RATE = 20"}
        served = Served(self.addCleanup, "serve", "app.py:App", files=files)
        self.assertEqual([served.ask("/rate", it).json for it in ("de", "fr")], [19, 20])
        served.await_log("tax_de.py is no part of this version")
        self.assertNotIn("tax_fr", served.log)


class Starts(TestCase):
    def test_the_port_is_open_while_a_class_loads_and_early_requests_wait(self):
        source = """
            import os, time

            class App:
                def __init__(self):
                    while not os.path.exists("weights"):
                        time.sleep(0.01)

                def ping(self):
                    return "pong"
        """
        served = serve(self.addCleanup, source=source, waits=False)
        self.assertEqual([served.ask(it).status for it in ("/healthz", "/readyz")], [200, 503])
        with closing(send(served.url, "/ping", {})) as early:
            served.write("weights", "")
            self.assertEqual(early.getresponse().read(), b'"pong"')

    def test_constructors_and_hooks_share_the_event_loop_of_the_methods(self):
        source = """
            import asyncio
            from mobula.serving import on_start

            class Base:
                async def echo(self, text: str):
                    answer = self.loop.create_future()
                    await self.queue.put((text, answer))
                    return await answer

                async def _work(self):
                    while True:
                        text, answer = await self.queue.get()
                        answer.set_result(text + self.suffix)

                def _begin(self):
                    self.loop, self.queue = asyncio.get_running_loop(), asyncio.Queue()
                    self.task = asyncio.create_task(self._work())

            class WithTask(Base):
                def __init__(self):
                    self.suffix = "!"
                    self._begin()

            class WithHook(Base):
                def __init__(self):
                    self.suffix = asyncio.run(asyncio.sleep(0, "!"))

                @on_start
                async def connect(self):
                    self._begin()

            class AsInRay(Base):
                async def __init__(self, suffix="!"):
                    self.suffix = suffix
                    self._begin()

            named_like_an_application = WithHook
        """
        for name in ("WithTask", "WithHook", "AsInRay", "named_like_an_application"):
            with self.subTest(name):
                served = Served(self.addCleanup, "serve", f"app.py:{name}", files={"app.py": source})
                self.assertEqual(served.ask("/echo", "hi").json, "hi!")
                self.assertEqual(served.ask("/connect", {}).status, 404)

    def test_an_actor_class_is_refused_with_the_remedy(self):
        (self.folder / "app.py").write_text("import mobula\n@mobula.actor\nclass A: ...")
        command = [find_binary(), "serve", "app.py:A", "--listen=0", f"--python={sys.executable}"]
        result = subprocess.run(command, cwd=self.folder, capture_output=True, text=True)
        self.assertEqual(result.returncode, 1)
        self.assertIn("leave out its decorator", result.stderr)


class Health(TestCase):
    SOURCE = """
        import os
        from pathlib import Path

        class App:
            def __init__(self):
                assert not Path("away").exists()

            def check_health(self):
                if Path("away").exists():
                    with open(f"failed-{os.getpid()}", "a") as failures:
                        failures.write("x")
                    raise OSError("the database is away")

            def pid(self):
                return os.getpid()
    """

    def test_replicas_end_after_three_failed_checks_and_not_all_together(self):
        served = serve(self.addCleanup, "--replicas=3", source=self.SOURCE)
        (served.folder / "away").touch()

        def failures():
            return sorted(file.stat().st_size for file in served.folder.glob("failed-*"))

        eventually(lambda: len(failures()) == 3 and failures()[1] >= 4)
        self.assertEqual((failures()[0], served.log.count("its health check has failed")), (3, 1))
        self.assertEqual(served.ask("/pid", {}).status, 200)
