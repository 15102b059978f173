"""Generated rollouts of a declared service: what answers is what is declared, and no request fails.

Each step changes some fields, or rolls the previous step back. `MOBULA_TEST_FIELDS_PER_STEP=1` changes each
field alone, and `MOBULA_TEST_SEED` chooses their order.
"""

import http.client
import json
import os
import random
import re
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from declaring import WithPods, free_port
from served import Answer, load

from support import PATIENCE_S, eventually

FIELDS_PER_STEP = int(os.environ.get("MOBULA_TEST_FIELDS_PER_STEP", 100))
SEED = int(os.environ.get("MOBULA_TEST_SEED", 0))
TOKEN = "a-long-secret-token"
MODEL = """
import asyncio, os
import mobula

class Model:
    def __init__(self, weights: str = "first"):
        self.weights = weights

    async def facts(self, padding: str = ""):
        used = {{"file": {file!r}, "target": type(self).__name__, "arg": self.weights}}
        return {{**used, "env": os.environ.get("FLAVOUR"), "padding": " " * 100}}

    async def wait(self, seconds: float):
        await asyncio.sleep(seconds)

    def free(self):
        return mobula.status()["nodes"]

class Other(Model): ...
"""
# The value to which each field changes. The default of a flag is to leave it out.
CHANGED = {
    "file": "second",
    "target": "Other",
    "arg": "weights=second",
    "env": "FLAVOUR=mint",
    "replicas": "1",
    "listen": free_port(),
    "tokens": "../tokens",
    "tls-cert": "../tls.pem --tls-key ../tls.key",
    "cors": "https://shop.example",
    "allow-host": "shop.example",
    "compress": "",
    "max-body": "1KiB",
    "timeout": "20",
    "cpus": "0.5",
    "gpus": "0.5",
    "memory": "1GiB",
    "resource": "licences=1",
    "label": "zone=a",
    # Of these, only the version of the nodes and of their replicas shows that they apply.
    "priority": "1",
    "concurrency": "8",
    "queue": "100",
    "start-timeout": "500",
    "health-timeout": "100",
    "affinity-wait": "0.2",
    "scale-up-after": "1",
    "scale-down-after": "30",
    "max-body-memory": "64MiB",
    "max-connections": "500",
    "drain-delay": "0",
    "drain-timeout": "50",
}
# Another name is another service. The others go with `tls-cert`, or a declared class refuses them.
NO_FIELDS = {
    "name",
    "tls-key",
    "health-path",
    "trust-proxy",
    "python",
    "local",
    "detach",
    "access-log",
    "help",
}


def steps():
    """Yields the changed fields of each declaration. Every second one is a rollback."""
    fields = random.Random(SEED).sample(list(CHANGED), len(CHANGED))
    for start in range(0, len(fields), FIELDS_PER_STEP):
        yield {field: CHANGED[field] for field in fields[start : start + FIELDS_PER_STEP]}
        yield {}


class Rollouts(WithPods):
    def test_every_flag_of_a_service_is_a_field_here(self):
        flags = set(re.findall(r"(?m)^ +(?:-\w, )?--([a-z-]+)", self.mobula("serve", "--help")))
        self.assertEqual(flags - NO_FIELDS, CHANGED.keys() - {"file", "target"})

    # DK-1, OWD-1
    def test_with_spare_room(self):
        self.roll_out(gpus=2)

    def test_with_all_gpus_taken(self):
        self.roll_out(gpus=1)

    def roll_out(self, gpus):
        (self.folder / "tokens").write_text(TOKEN)
        request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=shop -keyout tls.key -out tls.pem"
        subprocess.run(request.split(), cwd=self.folder, check=True, capture_output=True)
        self.gpus, self.declarations = gpus, [{}]
        pods = [self.start_with({}) for _ in range(2)]
        self.check({}, [pod.ready() for pod in pods])
        with load(self.ask_any_node, clients=1) as answers:
            for fields in steps():
                self.declarations = [self.declarations[-1], fields]
                for index in range(len(pods)):
                    pods[index].drain()
                    pods[index] = self.start_with(fields).ready()
                with self.subTest(fields=list(fields)):
                    self.check(fields, pods)
        self.assertEqual({answer.text for answer in answers if answer.status != 200}, set())

    def start_with(self, fields):
        flags = {"replicas": 2, "gpus": 1, "listen": self.port, **fields}
        target, file = flags.pop("target", "Model"), flags.pop("file", "first")
        words = " ".join(f"--{flag} {value}" for flag, value in flags.items())
        node = ["--no-trial", "--cpus=2", f"--gpus={self.gpus}", "--resource=licences=4", "--label=zone=a"]
        files = {"model.py": MODEL.format(file=file)}
        return self.start_pod(files, *node, f"--serve=model.py:{target} --name shop {words}")

    def ask(self, fields, path, body=b"{}", token=TOKEN, **headers):
        address = "127.0.0.1", fields.get("listen", self.port)
        if "tls-cert" in fields:
            context = ssl._create_unverified_context()
            connection = http.client.HTTPSConnection(*address, timeout=PATIENCE_S, context=context)
        else:
            connection = http.client.HTTPConnection(*address, timeout=PATIENCE_S)
        with closing(connection):
            connection.request("POST", path, body, {"authorization": f"Bearer {token}", **headers})
            response = connection.getresponse()
            return Answer(response.status, response.headers, response.read().decode(errors="replace"))

    def ask_any_node(self):
        """In a rollout the nodes differ in their port and in TLS, which a load balancer would know."""
        for fields in self.declarations * 100:
            try:
                return self.ask(fields, "/wait", b'{"seconds": 0.02}')
            except (OSError, http.client.HTTPException) as error:
                failure = Answer(0, None, repr(error))
        return failure

    def check(self, fields, pods):
        def runs_what_is_declared():
            service = self.listed(pods[0])
            declared = [(it["nodes"], it["ready"]) for it in service["declared"]]
            wanted = int(fields.get("replicas", 2))
            return (service["ready"], declared) == (wanted, [(sorted(pod.name for pod in pods), wanted)])

        eventually(runs_what_is_declared)
        with ThreadPoolExecutor(8) as clients:
            observed = list(clients.map(lambda _: self.observe(fields), range(8)))
        for seen in observed:
            self.assertEqual(
                {field for field, is_changed in seen.items() if is_changed}, fields.keys() & seen
            )
        eventually(lambda: self.reserved(fields) == self.expected_reservations(fields))

    def observe(self, fields):
        """Returns for each field that a client can see whether it has its changed value."""
        facts = self.ask(fields, "/facts").json
        from_page = self.ask(fields, "/facts", origin=CHANGED["cors"], **{"accept-encoding": "gzip"})
        seen = {
            "file": facts["file"] == "second",
            "target": facts["target"] == "Other",
            "arg": facts["arg"] == "second",
            "env": facts["env"] == "mint",
            "tokens": self.ask(fields, "/facts", token="another").status == 401,
            "cors": "access-control-allow-origin" in from_page.headers,
            "compress": "content-encoding"
            in self.ask(fields, "/facts", **{"accept-encoding": "gzip"}).headers,
            "max-body": self.ask(fields, "/facts", json.dumps({"padding": " " * 2_000})).status == 413,
        }
        if "tokens" not in fields:
            seen["allow-host"] = self.ask(fields, "/facts", host=CHANGED["allow-host"]).status == 200
        return seen

    def reserved(self, fields):
        nodes = self.ask(fields, "/free").json
        return [sum(node[it] - node[f"free_{it}"] for node in nodes) for it in ("cpus", "gpus", "memory")]

    def expected_reservations(self, fields):
        each = float(fields.get("cpus", 0)), float(fields.get("gpus", 1)), ("memory" in fields) << 30
        return [amount * int(fields.get("replicas", 2)) for amount in each]
