"""`ray.serve`, and through it internal services, `Router` and `coalesced`."""

import asyncio
import io
import json
import os
import pickle
import shutil
import sys
import tempfile
import unittest
from contextlib import asynccontextmanager, redirect_stderr
from http.client import HTTPConnection, IncompleteRead
from pathlib import Path
from unittest import mock
from urllib.error import HTTPError
from urllib.request import urlopen

import mobula
import mobula.ray as ray
import skips
from mobula._serving import calls
from mobula._serving.internal import pack_pickle, unpack_value
from mobula.serving import HttpError, coalesced

from support import PATIENCE_S, WithNode, eventually


def setUpModule():
    global serve
    skips.require("fastapi", "uvicorn")
    from mobula.ray import serve


def shop(folder):
    """A FastAPI ingress, with a deployment behind it."""
    from fastapi import APIRouter, FastAPI, Request
    from fastapi.responses import Response, StreamingResponse

    @asynccontextmanager
    async def lifespan(_):
        yield {"currency": "EUR"}
        (folder / "closed").touch()

    app, included = FastAPI(lifespan=lifespan), APIRouter(prefix="/included")
    app.include_router(included)

    @serve.deployment(user_config={"factor": 2})
    class Prices:
        def __init__(self, table):
            self.table, self.events = ray.get(table), []

        def reconfigure(self, config):
            self.factor = config["factor"]

        async def __del__(self):
            (folder / "deleted").touch()

        def of(self, item):
            return self.table[item] * self.factor

        def same(self, *args, **kwargs):
            return args, kwargs

        def count(self, limit):
            yield from range(limit)
            raise OverflowError("no more")

        async def hang(self):
            self.events.append("began")
            try:
                await asyncio.Event().wait()
            finally:
                self.events.append("cancelled")

        def seen(self, event):
            return self.events.count(event)

        @serve.batch(max_batch_size=3, batch_wait_timeout_s=PATIENCE_S)
        async def batch(self, items):
            return [(item, len(items)) for item in items]

    @serve.deployment
    @serve.ingress(app)
    class Shop:
        def __init__(self, parts):
            self.prices = parts["prices"]

        @app.get("/price/{item}")
        async def price(self, item: str, request: Request, count: int = 1):
            return {request.state.currency: count * await self.prices.of.remote(item)}

        @app.post("/echo")
        async def echo(self, request: Request):
            return Response(await request.body())

        @app.get("/hang")
        async def hang(self):
            await self.prices.hang.remote()

        @app.get("/count")
        def count(self):
            numbers = self.prices.options(stream=True).count.remote(2)
            return StreamingResponse(str(number) async for number in numbers)

    return Shop.bind({"prices": Prices.bind(ray.put({"tea": 3}))})


class Serve(WithNode):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.shared = Path(tempfile.mkdtemp())
        cls.addClassCleanup(shutil.rmtree, cls.shared)
        serve.start({"port": 0})
        cls.url = mobula.serving.find("serve").url
        serve.run(shop(cls.shared), name="shop", route_prefix="/shop")
        cls.prices = serve.get_deployment_handle("Prices", "shop")

    @classmethod
    def tearDownClass(cls):
        serve.shutdown()
        assert sorted(file.name for file in cls.shared.iterdir()) == ["closed", "deleted"]
        assert serve.status().applications == {}

    def fetch(self, path, body=None):
        try:
            with urlopen(self.url + path, body, timeout=PATIENCE_S) as answer:
                return answer.read()
        except HTTPError as error:
            with error:
                return error.code

    def test_the_methods_of_an_ingress_are_routes_below_its_prefix(self):
        self.assertEqual(json.loads(self.fetch("/shop/price/tea?count=2")), {"EUR": 12})
        paths = "/shop/price/tea?count=x", "/shop/price/gin", "/shopping/price/tea"
        self.assertEqual(list(map(self.fetch, paths)), [422, 500, 404])
        body = bytes(range(256)) * 3000
        self.assertEqual(self.fetch("/shop/echo", body), body)

    def test_a_second_start_says_so_if_it_asks_for_another_port(self):
        port = int(self.url.rpartition(":")[2])
        for asked, is_noted in (port, False), (port // 10, True):
            with redirect_stderr(io.StringIO()) as printed:
                serve.start({"host": "127.0.0.1", "port": asked})
            self.assertEqual("has no effect" in printed.getvalue(), is_noted)

    def test_a_response_that_fails_halfway_is_cut_off(self):
        with self.assertRaises(IncompleteRead) as raised:
            self.fetch("/shop/count")
        self.assertEqual(raised.exception.partial, b"01")

    def test_calls_carry_any_value_and_wait_for_responses_and_references(self):
        price, error = self.prices.of.remote("tea"), KeyError("returned")
        result = self.prices.same.remote({1, 2}, price, ref=ray.put(b"x")).result()
        self.assertEqual(result, (({1, 2}, 6), {"ref": b"x"}))
        self.assertEqual(repr(self.prices.same.remote(error).result()[0]), repr((error,)))
        large = self.prices.same.remote(self.prices.same.remote(bytes(1 << 20)))
        self.assertEqual(large.result()[0][0][0], (bytes(1 << 20),))
        self.assertRaisesRegex(Exception, "await it first", self.prices.same.remote, [price])

    def test_the_handle_of_an_actor_can_be_bound_passed_and_returned(self):
        actor = ray.remote(type("Idle", (), {})).remote()

        @serve.deployment
        class Keeper:
            def __init__(self, actors):
                self.actor = actors[0]

            async def __call__(self, other):
                assert other == self.actor and await other.__ray_ready__.remote()
                return other

            def twice(self):
                yield from [[self.actor]] * 2

        keeper = serve.run(Keeper.bind([actor]), name="keeper", route_prefix=None)
        self.addCleanup(serve.delete, "keeper")
        self.assertEqual(keeper.remote(keeper.remote(actor)).result(), actor)
        self.assertEqual(list(keeper.options(stream=True).twice.remote()), [[actor]] * 2)

    def test_an_exception_keeps_its_class_also_through_a_chain_and_a_stream(self):
        with self.assertRaises(KeyError) as raised:
            self.prices.same.remote(self.prices.of.remote("gin")).result()
        self.assertIsInstance(raised.exception, ray.exceptions.RayTaskError)
        numbers = self.prices.options(stream=True).count.remote(1)
        self.assertEqual(next(numbers), 0)
        self.assertRaisesRegex(OverflowError, "no more", next, numbers)
        self.assertRaisesRegex(TypeError, "stream=True", self.prices.count.remote(1).result)
        self.assertRaisesRegex(Exception, "has no method `other`", self.prices.other.remote().result)

    def test_a_call_is_cancelled_by_its_caller_and_by_a_client_that_leaves(self):
        def wait_for(event, count):
            eventually(lambda: self.prices.seen.remote(event).result() == count)

        response = self.prices.hang.remote()
        self.assertRaises(TimeoutError, response.result, timeout_s=0)
        wait_for("began", 1)
        response.cancel()
        self.assertRaises(serve.exceptions.RequestCancelledError, response.result)
        wait_for("cancelled", 1)
        client = HTTPConnection(self.url.removeprefix("http://"))
        client.request("GET", "/shop/hang")
        wait_for("began", 2)
        client.close()
        wait_for("cancelled", 2)

    def test_concurrent_calls_form_a_batch(self):
        responses = [self.prices.batch.remote(item) for item in "abc"]
        self.assertEqual([it.result() for it in responses], [("a", 3), ("b", 3), ("c", 3)])

    def test_an_application_is_replaced_and_deleted_beside_another(self):
        @serve.deployment
        class Greeter:
            def __init__(self, word):
                self.word = word

            def __call__(self, request):
                return f"{self.word} {getattr(request, 'query_params', request)}"

        self.assertRaisesRegex(
            RuntimeError, "shop has the route", serve.run, Greeter.bind(""), route_prefix="/shop"
        )
        serve.run(Greeter.bind("hello"))
        self.assertEqual(self.fetch("/any?a=1"), b"hello a=1")
        # The first needs only an update, the second a new service, and the third more than the node has.
        for options in {}, {"max_ongoing_requests": 1}, {"ray_actor_options": {"num_cpus": 99}}:
            self.assertRaisesRegex(
                RuntimeError, "keeps serving", serve.run, Greeter.options(**options).bind()
            )
            self.assertEqual(self.fetch("/"), b"hello ")
        serve.run(Greeter.options(max_ongoing_requests=1).bind("hi"))
        self.assertEqual(self.fetch("/"), b"hi ")
        self.assertEqual(serve.get_app_handle("default").remote("you").result(), "hi you")
        application = serve.status().applications["default"]
        self.assertEqual(application.status, "RUNNING")
        self.assertEqual(application.deployments["Greeter"].replica_states, {"RUNNING": 1})
        serve.delete("default")
        self.assertEqual((self.fetch("/"), list(serve.status().applications)), (404, ["shop"]))

    def test_an_internal_service_takes_neither_http_nor_json(self):
        name = self.prices._service
        with self.assertRaises(HTTPError) as raised:
            urlopen(f"{mobula.serving.find(name).url}/call", b"{}", timeout=PATIENCE_S)
        with raised.exception as refusal:
            self.assertEqual(refusal.code, 401)
        self.assertRaisesRegex(HttpError, "internal=True", mobula.service(name).call("of").result)
        self.assertRaisesRegex(
            ValueError, "no requests", mobula.serving.start, Serve, internal=True, listen=0
        )

    def test_an_internal_service_loads_only_pickles_that_are_signed_with_its_token(self):
        class Marker:
            def __reduce__(self):
                return os.mkdir, (marker,)

        class Numbers:
            def one(self):
                return 1

            def all(self):
                yield from range(3)

        marker, numbers = str(self.folder / "loaded"), mobula.service("Numbers", internal=True)
        with mobula.serving.start(Numbers, internal=True):
            forged = numbers._request("one", json.dumps(pack_pickle(pickle.dumps(Marker()), "guessed")))
            self.assertEqual(json.loads(bytes(forged.answer()[0]))["status"], 403)
            self.assertFalse(os.path.exists(marker))
            # A caller has the wrong token if the service has been started anew.
            for call, expected in [
                (lambda: numbers.one().result(), 1),
                (lambda: list(numbers.all().result()), [0, 1, 2]),
            ]:
                with mock.patch.dict(calls._tokens, Numbers="outdated"):
                    self.assertEqual(call(), expected)
        self.assertRaises(HttpError, unpack_value, pack_pickle(pickle.dumps(Marker()), "guessed"), "token")

    def test_the_token_of_an_internal_service_is_in_no_pickle_of_its_versions(self):
        class Curious:
            def leaks(self):
                return Path(sys.argv[1]).read_bytes() + repr(os.environ).encode()

        with mobula.serving.start(Curious, internal=True) as service:
            for _ in range(2):
                leaks = mobula.service("Curious", internal=True).leaks().result()
                self.assertIn(b"Curious", leaks)
                self.assertNotIn(service._token.encode(), leaks)
                service.update(Curious)

    def test_options_that_are_missing_or_wrong_are_refused(self):
        for error, text, options in [
            (NotImplementedError, "placement_group_bundles", {"placement_group_bundles": [{"CPU": 1}]}),
            (NotImplementedError, "smoothing_factor", {"autoscaling_config": {"smoothing_factor": 2}}),
            (ValueError, "exclude each other", {"num_replicas": 2, "autoscaling_config": {}}),
            (ValueError, "max_restarts", {"ray_actor_options": {"max_restarts": 1}}),
        ]:
            self.assertRaisesRegex(error, text, serve.deployment(**options), Serve)
        self.assertRaisesRegex(
            NotImplementedError, "multiplexed", self.prices.options, multiplexed_model_id="a"
        )


class Coalesced(unittest.IsolatedAsyncioTestCase):
    async def test_a_batch_has_at_most_its_size_and_leaves_out_cancelled_calls(self):
        @coalesced(max=2, wait=0)
        async def sizes(items, *, also):
            return [(items, also)] * len(items)

        calls = [asyncio.ensure_future(sizes(item, also=-item)) for item in range(4)]
        await asyncio.sleep(0)
        calls.pop(0).cancel()
        self.assertEqual(await asyncio.gather(*calls), [([1, 2], [-1, -2])] * 2 + [([3], [-3])])

    async def test_all_callers_get_the_error_of_their_batch(self):
        @coalesced(max=2)
        async def too_few(items):
            return items[1:]

        errors = await asyncio.gather(too_few(1), too_few(2), return_exceptions=True)
        self.assertEqual(list(map(str, errors)), ["a batch of 2 calls got 1 results"] * 2)
