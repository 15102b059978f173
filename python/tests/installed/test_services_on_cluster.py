"""Services on three nodes call each other, and outlive their script and their node."""

import json
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path
from textwrap import dedent

from served import FAKE_MODEL, ask, load, url_in

from support import Launched, TestCase, eventually, has_ended

SERVICES = """
    import os
    import mobula
    from mobula.serving import HttpError

    class Words:
        def __init__(self, version=1):
            self.version = int(version)

        def count(self, text: str):
            if not text:
                raise HttpError(422, "is empty", field="text")
            return len(text.split())

        def split(self, text: str):
            yield from text.split()

        def size(self, data: bytes):
            return len(data)

        def fill(self, size: int):
            return "x" * size

        def pid(self):
            return [os.getppid(), os.getpid()]

        def where(self):
            return [self.version, os.getppid(), os.environ.get("CUDA_VISIBLE_DEVICES")]

    class Front:
        words = mobula.service("words")

        async def report(self, text: str):
            parts = [word async for word in await self.words.split(text)]
            return [await self.words.count(text=text), parts]
"""
AWAIT_RECOVERY = """
    import time
    while mobula.serving.find("words").status()["replicas"] < 3:
        time.sleep(0.1)
"""


class OnCluster(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.cluster = Launched(Path(folder.name), cls.addClassCleanup, "--cpus=2", "--gpus=1")
        (cls.cluster.folder / "services.py").write_text(dedent(SERVICES))

    def python(self, source):
        return self.cluster.python("import mobula; from services import *\n" + dedent(source))[0]

    def test_detached_services_call_each_other_and_outlive_their_script_and_their_node(self):
        words, front = self.python("""
            options = dict(listen=0, detached=True)
            print(mobula.serving.start(Words, name="words", replicas=3, gpus=0.5, **options).url)
            print(mobula.serving.start(Front, **options).url)
        """).split()
        self.assertEqual(ask(front, "/report", "to be").json, [2, ["to", "be"]])
        self.assertEqual(ask(front, "/report", "").error, (422, "text"))
        places = {tuple(ask(words, "/where", {}).json[1:]) for _ in range(100)}
        self.assertEqual(sorted(gpu for _, gpu in places), ["0", "1", "2"])
        self.assertEqual({len(ask(words, "/fill", 3 << 20).json) for _ in range(4)}, {3 << 20})
        self.assertIn('"words"', self.cluster.page("services"))
        self.python("""
            assert mobula.service("words").size(bytes(5 << 20)).result() == 5 << 20
            mobula.serving.find("words").update(Words, args=[2])
        """)

        # The node that has started it is killed, and another one is replaced as in a deploy.
        founder = re.search(r'(node-\d) .*service="words"', self.cluster.log.read_text())[1]
        other, survivor = sorted({"node-1", "node-2", "node-3"} - {founder})
        successors = [self.add_node(), self.add_node()]
        for node, ending in [(founder, signal.SIGKILL), (other, signal.SIGTERM)]:
            staying = {pid for parent, pid in processes(words, 3) if parent != self.cluster.pid(node)}
            with load(lambda: ask(words, "/where", {}), 2) as answers:
                self.end(node, ending)
            self.assertLessEqual(staying, {pid for _, pid in processes(words, 3)})
            self.assertEqual({it.json[0] for it in answers if it.status == 200}, {2})
        eventually(lambda: (it := ask(words, "/where", {})).status == 200 and it.json[1] in successors)

        eventually(lambda: ask(front, "/report", "or not").status == 200)
        self.assertRegex(self.services("rollback", "words"), r"words +class +3 +3 +3 +- +http")
        self.assertEqual(ask(words, "/where", {}).json[0], 1)
        self.assertRegex(self.services("scale", "words", "1"), r"words +class +1 +1 ")
        self.assertIn(
            "25%", self.services("update", "words", "services.py:Words", "--arg=version=4", "--canary=.25")
        )
        self.services("promote", "words")
        self.assertEqual(ask(words, "/where", {}).json[0], 4)
        update = ["mobula", "services", "update", "words", "services.py:Words"]
        self.assertIn("without the argument `version`:", self.cluster.run(*update, "--env=MODE=a")[1])
        self.assertIn("without the variable MODE:", self.cluster.run(*update)[1])
        self.assertEqual(
            [it["name"] for it in json.loads(self.services("list", "--json"))], ["Front", "words"]
        )
        self.python("mobula.serving.find('Front').stop()")
        address = (self.cluster.folder / ".mobula/nodes" / survivor / "address").read_text().split()[0]
        self.assertIn("words", self.services("--address", address))
        self.assertEqual(self.services("stop", "words"), "stopped words\n")
        eventually(lambda: is_closed(words))

    def test_an_internal_service_stays_internal_in_an_update_from_the_command_line(self):
        self.python("mobula.serving.start(Words, name='inner', internal=True, detached=True)")
        self.addCleanup(self.services, "stop", "inner")
        self.services("update", "inner", "services.py:Words", "--arg=version=2")
        self.assertEqual(
            self.python("print(mobula.service('inner', internal=True).where().result()[0])"), "2\n"
        )

    def test_an_application_and_a_model_are_detached_from_the_command_line(self):
        source = "from fastapi import FastAPI\nAPP = FastAPI()\nAPP.get('/')(lambda: 'shop')"
        (self.cluster.folder / "shop.py").write_text(source)
        shop = url_in(self.cluster.run("mobula", "serve", "shop.py:APP", "--listen=0", "--detach")[0])
        llm = url_in(self.cluster.run("mobula", "llm", "--listen=0", "--detach", "--", *FAKE_MODEL)[0])
        self.assertEqual({ask(shop, "/").json for _ in range(20)}, {"shop"})
        large = {"messages": [{"role": "user", "content": "x" * (2 << 20)}]}
        for _ in range(4):
            self.assertTrue(ask(llm, "/v1/chat/completions", large).json["request"] == large)
        taken = ["mobula", "serve", "services.py:Words", f"--listen={shop.split(':')[-1]}", "--detach"]
        self.assertIn("cannot listen", self.cluster.run(*taken, status=1)[1])
        answers = self.python("""
            llm = mobula.llm.find("llm")
            print(mobula.from_items([{"text": "hi"}]).generate(llm, "say {text}").to_arrow()["answer"][0])
            llm.stop()
            mobula.serving.find("APP").stop()
        """)
        self.assertEqual(answers, "re: say hi\n")

    def test_versions_may_differ_in_batching_but_must_pass_their_health_check(self):
        self.python("""
            class Plain:
                def length(self, text: str):
                    return len(text)

                def embeddings(self, input: list[str]):
                    return [[len(text), 0] for text in input]

            class Batched(Plain):
                @mobula.batched(max=4)
                def length(self, text: list[str]):
                    return [len(it) for it in text]

            import json, urllib.request
            for stable, canary in (Plain, Batched), (Batched, Plain):
                with mobula.serving.start(stable, name=stable.__name__, listen=0, gpus=0.5) as service:
                    service.canary(canary, share=1)
                    assert mobula.service(stable.__name__).length("hello").result() == 5
                    body = json.dumps({"input": ["x" * size for size in range(1, 100)]}).encode()
                    answer = json.load(urllib.request.urlopen(f"{service.url}/v1/embeddings", body))
                    assert [it["embedding"][0] for it in answer["data"]] == [*range(1, 100)]

            class Sick(Plain):
                def check_health(self):
                    raise OSError("no such database")

            try:
                mobula.serving.start(Sick, listen=0)
            except mobula.serving.ServiceError as error:
                assert "no such database" in str(error), error
            else:
                raise AssertionError("it has never been healthy")
        """)

    def test_an_update_goes_on_while_all_gpus_are_taken_and_a_replica_needs_its_resources(self):
        self.python("""
            gpus = int(sum(node["gpus"] for node in mobula.status()["nodes"]))
            with mobula.serving.start(Words, name="full", listen=0, replicas=gpus, gpus=1) as service:
                service.update(Words, args=[2])
                assert service.status()["replicas"] == gpus
                assert {mobula.service("full").where().result()[0] for _ in range(20)} == {2}
            try:
                mobula.serving.start(Words, listen=0, resources={"A100": 1})
            except mobula.serving.ServiceError as error:
                assert "A100" in str(error), error
            else:
                raise AssertionError("no node has this resource")
        """)

    def services(self, *arguments):
        return self.cluster.run("mobula", "services", *arguments)[0]

    def add_node(self):
        invitation = self.cluster.run("mobula", "invite")[0].strip()
        command = ["mobula", "node", "--cpus=2", "--gpus=1"]
        variables = {**self.cluster.variables, "MOBULA_INVITATION": invitation}
        node = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self.addClassCleanup(node.communicate)
        self.addClassCleanup(node.kill)
        node.stdout.readline()
        return node.pid

    def end(self, node, ending):
        """Ends a node, and waits until the service has all its replicas again."""
        pid = self.cluster.pid(node)
        os.kill(pid, ending)
        eventually(lambda: has_ended(pid))
        self.python(AWAIT_RECOVERY)


def processes(url, count):
    """Asks until it has met so many replicas, and returns the process of each after that of its node."""
    met = set()

    def has_met_all():
        if (answer := ask(url, "/pid", {})).status == 200:
            met.add(tuple(answer.json))
        return len(met) == count

    eventually(has_met_all)
    return met


def is_closed(url):
    try:
        ask(url, "/healthz")
    except ConnectionError as error:
        return isinstance(error, ConnectionRefusedError)
    return False
