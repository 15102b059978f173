"""An unchanged FastAPI application behind `mobula serve`."""

import hashlib
import os
import signal
import subprocess
from contextlib import closing
from functools import partial
from http.client import IncompleteRead
from socket import AF_UNIX
from socket import socket as Socket

from served import Served, load, send
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

from support import PATIENCE_S, TestCase, eventually, has_ended

APP = r"""
    import asyncio, hashlib, os, threading, time
    from contextlib import asynccontextmanager
    from pathlib import Path
    from fastapi import APIRouter, BackgroundTasks, FastAPI, Request, Response, WebSocket
    from fastapi.responses import StreamingResponse

    VERSION = 1

    @asynccontextmanager
    async def lifespan(app):
        yield {"pool": "open"}
        Path(f"closed-{os.getpid()}").touch()

    app = FastAPI(title="Shop", lifespan=lifespan)

    @app.get("/items/{name:path}")
    async def item(name: str, request: Request, response: Response, count: int = 1):
        response.set_cookie("a", "1")
        response.set_cookie("b", "2")
        return [name, count, request.client.host, request.state.pool, request.headers.get("authorization")]

    @app.get("/version")
    async def version():
        return [VERSION, os.getpid()]

    @app.post("/digest")
    async def digest(request: Request):
        return [hashlib.sha256(await request.body()).hexdigest(), request.client.host]

    @app.get("/fail")
    async def fail(tasks: BackgroundTasks, later: bool):
        tasks.add_task(lambda: 1 / 0)
        assert later

    @app.get("/order")
    async def order(tasks: BackgroundTasks):
        async def send_invoice():
            # This is longer than a replica waits for anything else.
            await asyncio.sleep(7)
            Path("invoice").touch()
        tasks.add_task(send_invoice)

    @app.get("/stick")
    def stick():
        threading.Event().wait()

    @app.get("/archive")
    async def archive(tasks: BackgroundTasks):
        def wait_for_disk():
            while not Path("disk").exists():
                time.sleep(0.05)
            Path("archived").touch()
        tasks.add_task(wait_for_disk)
        return os.getpid()

    users, admin = APIRouter(), FastAPI()
    for router in (users, admin):
        router.get("/{number}")(lambda number: 1 / int(number))
    app.include_router(users, prefix="/users")
    app.mount("/admin", admin)
    app.mount("/shops/{shop}", admin)

    @app.get("/download")
    def download(fails: bool = False):
        def parts():
            yield from [b"x" * 100_000] * 50
            assert not fails
        return StreamingResponse(parts())

    @app.get("/events")
    async def events():
        async def one():
            yield "data: begun\n\n"
            await asyncio.Event().wait()
        return StreamingResponse(one(), media_type="text/event-stream")

    @app.websocket("/echo")
    async def echo(socket: WebSocket):
        await socket.accept()
        async for data in socket.iter_bytes():
            if not data:
                return await socket.close(4000, "as asked")
            await socket.send_bytes(data)
"""


def serve(add_cleanup, *flags):
    return Served(add_cleanup, "serve", "shop.py:app", *flags, files={"shop.py": APP})


def socket_of(served, **options):
    url = served.url.replace("http", "ws") + "/echo"
    return connect(url, open_timeout=PATIENCE_S, max_size=None, proxy=None, **options)


class Requests(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.served = serve(cls.addClassCleanup, "--concurrency=1", "--env=FORWARDED_ALLOW_IPS=192.0.2.7")

    def test_a_client_cannot_choose_its_address(self):
        self.assertEqual(self.served.ask("/digest", b"", x_forwarded_for="192.0.2.1").json[1], "127.0.0.1")

    def test_a_request_and_its_response_pass_whole(self):
        ask = self.served.ask
        answer = ask("/items/a%20b/%C3%A9?count=3", authorization="Bearer mine", x_mobula_client="10.0.0.1:5")
        self.assertEqual(answer.json, ["a b/é", 3, "127.0.0.1", "open", "Bearer mine"])
        self.assertEqual([it[:3] for it in answer.headers.get_all("set-cookie")], ["a=1", "b=2"])
        self.assertEqual(ask("/items/a?count=many").json["detail"][0]["loc"], ["query", "count"])
        self.assertEqual(ask("/openapi.json").json["info"]["title"], "Shop")
        self.assertEqual(ask("/.mobula/health").status, 404)

    def test_large_bodies_pass_and_a_broken_one_does_not_look_complete(self):
        body = os.urandom(5 << 20)
        digest = hashlib.sha256(body).hexdigest()
        self.assertEqual(self.served.ask("/digest", body).json, [digest, "127.0.0.1"])
        self.assertEqual(len(self.served.ask("/download").text), 5_000_000)
        self.assertRaises(IncompleteRead, self.served.ask, "/download?fails=true")

    def test_an_exception_of_one_request_fails_no_other(self):
        with load(lambda: self.served.ask("/version"), 2) as answers:
            statuses = [self.served.ask(f"/fail?later={number % 2}").status for number in range(10)]
        self.assertEqual((statuses, {it.status for it in answers}), ([500, 200] * 5, {200}))
        self.served.await_log("ZeroDivisionError")

    def test_requests_are_counted_by_the_patterns_of_their_routes(self):
        paths = "/users/1 /users/2 /users/0 /admin/1 /shops/a/1 /shops/b/1 /nothing/1 /nothing/2".split()
        self.assertNotIn("x-mobula-route", self.served.ask("/version").headers)
        for path in paths:
            self.served.ask(path, x_request_id=f"id-of-{path}")
        counted = partial(self.served.metric, "mobula_serve_responses_total")
        routes = ["/users/{number}", "/admin/{number}", "/.../{number}"]
        self.assertEqual([counted(route=route, status=200) for route in routes], [2, 1, 2])
        self.assertEqual(counted(route="/users/{number}", status=500), 1)
        self.assertGreaterEqual(counted(route="other", status=404), 2)
        self.served.await_log("in the request GET /users/0, with the id id-of-/users/0")

    def test_long_connections_take_no_place_from_requests(self):
        with socket_of(self.served) as socket, closing(send(self.served.url, "/events")) as connection:
            with connection.getresponse() as events:
                self.assertEqual(events.readline(), b"data: begun\n")
                self.assertEqual(self.served.ask("/version").status, 200)
            for data in (b"a", os.urandom(3 << 20)):
                socket.send(data)
                self.assertEqual(socket.recv(PATIENCE_S), data)
            socket.send(b"")
            self.assertRaisesRegex(ConnectionClosed, "4000.*as asked", socket.recv, PATIENCE_S)
        eventually(lambda: self.served.metric("mobula_serve_open") == 0)

    def test_a_foreign_page_opens_no_websocket(self):
        self.assertRaisesRegex(InvalidStatus, "403", socket_of, self.served, origin="https://other.example")


class Lives(TestCase):
    def test_updates_lose_no_request_and_end_each_lifespan(self):
        served = serve(self.addCleanup, "--replicas=2")
        with load(lambda: served.ask("/version"), 2) as answers:
            served.write("shop.py", APP.replace("VERSION = 1", "VERSION = 2"))
            served.reload()
        self.assertEqual({it.status for it in answers}, {200})
        self.assertEqual(served.ask("/version").json[0], 2)
        self.assertEqual(len(list(served.folder.glob("closed-*"))), 2)
        served.process.terminate()
        self.assertEqual(served.process.wait(PATIENCE_S), 0)
        self.assertEqual(len(list(served.folder.glob("closed-*"))), 4)

    def test_an_update_waits_for_background_tasks_and_an_exception_is_one_error(self):
        served = serve(self.addCleanup)
        self.assertEqual(served.ask("/fail?later=false").status, 500)
        served.await_log("AssertionError")
        self.assertRegex(served.log, r"ERROR mobula::process: Exception in ASGI application\s+Traceback")
        self.assertEqual(served.ask("/order").status, 200)
        served.reload()
        self.assertTrue((served.folder / "invoice").exists())

    def test_a_replica_whose_threads_all_hang_is_replaced_and_finishes_its_background_tasks(self):
        served = serve(self.addCleanup, "--health-timeout=3", "--concurrency=64")
        pid = served.ask("/archive").json
        for _ in range(40):
            self.addCleanup(send(served.url, "/stick").close)
        served.await_log("unhealthy for 3s")
        self.assertEqual(served.ask("/download").status, 200)
        (served.folder / "disk").touch()
        eventually((served.folder / "archived").exists)
        eventually(lambda: has_ended(pid))

    def test_background_tasks_may_take_all_threads_if_no_request_needs_one(self):
        served = serve(self.addCleanup, "--concurrency=64")
        (pid,) = {served.ask("/archive").json for _ in range(45)}
        # The node asks in the same way.
        command = subprocess.check_output(["ps", "-ww", "-o", "args=", "-p", str(pid)], text=True)
        (path,) = (word for word in command.split() if "mobula-server-" in word)
        with Socket(AF_UNIX) as check:
            check.settimeout(PATIENCE_S)
            check.connect(path)
            check.sendall(b"GET /.mobula/health HTTP/1.0\r\n\r\n")
            self.assertIn(b" 204 ", check.recv(100))
        (served.folder / "disk").touch()

    def test_a_frozen_server_is_replaced_and_none_outlives_a_killed_node(self):
        served = serve(self.addCleanup, "--health-timeout=3")
        frozen = served.ask("/version").json[1]
        os.kill(frozen, signal.SIGSTOP)
        served.await_log("unhealthy for 3s: it does not answer")
        pid = served.ask("/version").json[1]
        served.process.kill()
        eventually(lambda: has_ended(pid) and has_ended(frozen))
