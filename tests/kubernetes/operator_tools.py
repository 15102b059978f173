"""What an operator beside the cluster does and sees."""

from __future__ import annotations

import json
import os
import subprocess
import threading
import time
from collections.abc import Callable
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

LOAD_S = int(os.environ.get("MOBULA_TEST_LOAD_S", "60"))
PATIENCE_S = 300 + 12 * LOAD_S


def run(*command: str, text: str = "") -> str:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=PATIENCE_S)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stdout}{done.stderr}"
    return done.stdout


def kubectl(words: str, *more: str, text: str = "") -> str:
    return run("kubectl", *words.split(), *more, text=text)


def python_in(pod: str, source: str) -> str:
    return kubectl(f"exec -i {pod} -- python -", text=source).strip()


def eventually(what: str, look: Callable[[], T]) -> T:
    deadline = time.monotonic() + PATIENCE_S
    while not (found := look()):
        assert time.monotonic() < deadline, f"it has not happened that {what}"
        time.sleep(2)
    return found


def apply(program: str, *arguments: str, service: str = "") -> None:
    """`service` has further lines for the table of the service."""
    text = Path(__file__).with_name("cluster.toml").read_text()
    Path(file := "applied.toml").write_text(text.replace("[[service]]", f"[[service]]\n{service}"))
    manifest = run(program, "manifest", "-f", file, f"--env=LOAD_S={LOAD_S}", *arguments)
    kubectl("apply -f -", text=manifest)


def pods(group: str = "shop") -> dict[str, Any]:
    items = json.loads(kubectl(f"get pods -l app.kubernetes.io/name={group} -o json"))["items"]
    return {pod["metadata"]["name"]: pod for pod in items}


def ready_pods() -> dict[str, str]:
    """Returns the ids of the ready pods by their names."""
    return {
        name: pod["metadata"]["uid"]
        for name, pod in pods().items()
        if container(pod).get("ready") and "deletionTimestamp" not in pod["metadata"]
    }


def container(pod: Any) -> Any:
    return pod["status"].get("containerStatuses", [{}])[0]


def await_rollout() -> None:
    kubectl(f"rollout status statefulset/shop --timeout={PATIENCE_S - 5}s")


def connect() -> HTTPConnection:
    address = kubectl("get service shop-http -o jsonpath={.spec.clusterIP}")
    return HTTPConnection(address, 8000, timeout=30)


def score(connection: HTTPConnection) -> tuple[str, ...]:
    """Returns the weights, the pod and the process of the replica that answers."""
    connection.request("POST", "/score", "{}", {"Content-Type": "application/json"})
    answer = connection.getresponse()
    body = answer.read()
    if answer.status != 200:
        raise HTTPException(f"{answer.status}: {body!r}")
    return tuple(json.loads(body))


def replicas() -> set[tuple[str, ...]]:
    """Returns the answers of many requests at a time, or none if one fails."""
    first, answers = connect(), set()
    failures = []

    def ask() -> None:
        try:
            connection = HTTPConnection(first.host, first.port, timeout=30)
            answers.update([score(connection) for _ in range(5)])
        except (OSError, HTTPException) as error:
            failures.append(error)

    threads = [threading.Thread(target=ask) for _ in range(12)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return set() if failures else answers


class Load:
    """Steady requests on a kept connection and on new ones. None may fail."""

    def __init__(self) -> None:
        self.answers = 0
        self.failures: list[str] = []
        self._done = threading.Event()
        self._threads = [threading.Thread(target=self._ask, args=[keeps]) for keeps in (True, False)]

    def __enter__(self) -> None:
        for thread in self._threads:
            thread.start()

    def __exit__(self, *_: object) -> None:
        self._done.set()
        for thread in self._threads:
            thread.join()
        print(f"  {self.answers} answers, {len(self.failures)} failures", *self.failures[:10], sep="\n  ")
        assert self.answers and not self.failures

    def _ask(self, keeps_connection: bool) -> None:
        connection = connect()
        while not self._done.wait(0.25):
            try:
                score(connection)
                self.answers += 1
            except (OSError, HTTPException) as error:
                self.failures.append(f"{time.strftime('%X')}, kept: {keeps_connection}: {error!r}")
                connection.close()
            if not keeps_connection:
                connection.close()
