"""A script starts, changes and stops services."""

from __future__ import annotations

import itertools
import socket
from typing import Optional
from urllib.error import HTTPError
from urllib.request import urlopen

import mobula
from mobula._serving.refusals import Refusal
from mobula.serving import HttpError, ServiceError, start

from support import TestCase, post


class Greeter:
    def __init__(self, word: str) -> None:
        if not word:
            raise ValueError("there is no word")
        self.word = word

    def greet(self, times: Optional[int] = None) -> str:
        return self.word * (times or 1)


class Numbers:
    def all(self):
        yield from itertools.count()

    def one(self):
        return 1


class Services(TestCase):
    @classmethod
    def setUpClass(cls):
        mobula.init(cpus=2, dashboard=True)
        cls.addClassCleanup(mobula.shutdown)

    def test_a_service_is_updated_listed_and_stopped(self):
        with start(Greeter, args=["hi"], listen=0, timeout=30) as service:
            self.assertEqual(post(f"{service.url}/greet", times=2), "hihi")
            self.assertRaises(HTTPError, post, f"{service.url}/greet", times="two")
            self.assertRaisesRegex(TypeError, "not carried over", service.update, Greeter)
            service.update(Greeter, kwargs={"word": "ho"})
            self.assertRaisesRegex(ServiceError, "there is no word", service.update, Greeter, args=[""])
            self.assertEqual(post(f"{service.url}/greet"), "ho")
            with urlopen(f"{mobula.dashboard_url()}/api/services") as page:
                self.assertIn(b"Greeter", page.read())
        self.assertRaisesRegex(OSError, "refused", post, f"{service.url}/greet")
        self.assertRaisesRegex(ServiceError, "has been stopped", service.status)
        service.wait()

    def test_the_refusals_of_a_node_are_told_apart_by_their_kind_and_their_service(self):
        with start(Greeter, args=["hi"], listen=0, name="shop") as service:
            with self.assertRaises(ServiceError) as taken:
                start(Greeter, args=["hi"], listen=0, name="shop")
        with self.assertRaises(ServiceError) as gone:
            service.status()
        for raised, refusal in [(taken, Refusal.NAME_TAKEN), (gone, Refusal.NO_SERVICE)]:
            self.assertEqual([it for it in Refusal if it.matches(raised.exception, "shop")], [refusal])
            self.assertFalse(refusal.matches(raised.exception, "sho"))

    def test_each_canary_counts_its_own_errors(self):
        with start(Greeter, args=["hi"], listen=0) as service:
            service.canary(Greeter, 1, args=[{"no text"}])
            self.assertRaises(HTTPError, post, f"{service.url}/greet")
            self.assertEqual([service.status(canary=it)["errors"] for it in (True, False)], [1, 0])
            service.canary(Greeter, 1, args=["ho"])
            self.assertEqual(post(f"{service.url}/greet"), "ho")
            self.assertLessEqual({"answered": 1, "errors": 0}.items(), service.status(canary=True).items())
            service.discard()
            self.assertEqual(post(f"{service.url}/greet"), "hi")

    def test_a_caller_that_stops_reading_gives_its_replica_up_to_one_that_waits(self):
        with start(Numbers, listen=0, timeout=20):
            numbers = mobula.service("Numbers")
            stalled = numbers.all().result()
            self.assertEqual([next(stalled), numbers.one().result()], [0, 1])
            self.assertRaisesRegex(HttpError, "read nothing", list, stalled)

    def test_a_start_that_fails_says_why_and_leaves_the_name_free(self):
        with socket.create_server(("127.0.0.1", 0)) as taken:
            cases = [
                (ServiceError, "cannot listen", {"listen": taken.getsockname()[1]}),
                (ServiceError, "there is no word", {"args": [""]}),
                (ServiceError, "replicas", {"replicas": (3, 1)}),
                (TypeError, "unknown setting `port`", {"port": 1}),
                (TypeError, "missing a required argument: 'word'", {"args": []}),
            ]
            for kind, text, options in cases:
                with self.subTest(text), self.assertRaisesRegex(kind, text):
                    start(Greeter, **{"args": ["hi"], "listen": 0, "name": "again", **options})
        start(Greeter, args=["hi"], listen=0, name="again").stop()

    def test_a_class_of_a_script_keeps_its_annotations_and_ends_with_the_script(self):
        source = """
            from __future__ import annotations
            from typing import Optional
            from urllib.request import urlopen
            import mobula

            class Typed:
                def f(self, n: Optional[int]): ...

            url = mobula.serving.start(Typed, listen=0).url
            print(url, b"integer" in urlopen(f"{url}/openapi.json").read())
        """
        url, is_typed = self.run_program(source).stdout.split()
        self.assertEqual(is_typed, "True")
        self.assertRaisesRegex(OSError, "refused", post, url)
