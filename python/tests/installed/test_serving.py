"""A script starts, changes and stops services."""

from __future__ import annotations

import socket
from typing import Optional
from urllib.error import HTTPError
from urllib.request import urlopen

import mobula
from mobula.serving import ServiceError, start
from support import TestCase, post


class Greeter:
    def __init__(self, word: str) -> None:
        if not word:
            raise ValueError("there is no word")
        self.word = word

    def greet(self, times: Optional[int] = None) -> str:  # noqa: UP045
        return self.word * (times or 1)


class Services(TestCase):
    @classmethod
    def setUpClass(cls):
        mobula.init(cpus=2, dashboard=True)
        cls.addClassCleanup(mobula.shutdown)

    def test_a_service_is_updated_listed_and_stopped(self):
        with start(Greeter, args=["hi"], listen=0, timeout=30) as service:
            self.assertEqual(post(f"{service.url}/greet", times=2), "hihi")
            self.assertRaises(HTTPError, post, f"{service.url}/greet", times="two")
            service.update(Greeter, kwargs={"word": "ho"})
            self.assertRaisesRegex(ServiceError, "there is no word", service.update, Greeter, args=[""])
            self.assertEqual(post(f"{service.url}/greet"), "ho")
            with urlopen(f"{mobula.dashboard_url()}/api/services") as page:
                self.assertIn(b"Greeter", page.read())
        self.assertRaisesRegex(OSError, "refused", post, f"{service.url}/greet")
        self.assertRaisesRegex(ServiceError, "has been stopped", service.status)
        service.wait()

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
