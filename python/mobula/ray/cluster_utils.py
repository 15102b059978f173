"""A cluster of several nodes on this machine, for tests."""

from __future__ import annotations

import atexit
import json
import os
import sys
from collections.abc import Callable, Mapping
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, NamedTuple

from .. import api
from .._runtime.node import find_binary
from ._missing import getattr_of
from ._program import WITHOUT_EFFECT, Here, init

if TYPE_CHECKING:
    import subprocess

__getattr__ = getattr_of(__name__)

#: Ray's tests are skipped where this is true.
cluster_not_supported = False

TIMEOUT_S = 30
POLL_INTERVAL_S = 0.02
# The nodes and the drivers that a cluster can have at a time.
MEMBERS_MAX = 32


class Node(NamedTuple):
    """A node of a `Cluster`."""

    node_id: str
    process: subprocess.Popen[bytes]

    @property
    def unique_id(self) -> str:
        return self.node_id


class Cluster:
    """Starts nodes on loopback. A program joins them with `ray.init(address=cluster.address)`.

    Once it has a node, `ray.init()` without a capacity and `ray.init("auto")` in this process join it too.

    The cluster has no head, so `head_node` is only the node that was added first.
    """

    def __init__(
        self, initialize_head: bool = False, connect: bool = False, head_node_args: Any = None
    ) -> None:
        import tempfile

        self._folder = tempfile.TemporaryDirectory(prefix="mobula-")
        self._processes: list[subprocess.Popen[bytes]] = []
        self._nodes: list[Node] = []
        self.head_node: Node | None = None
        #: An invitation, once a node has been added.
        self.address: Any = None
        atexit.register(self.shutdown)
        if initialize_head:
            self.add_node(**head_node_args or {})
        if connect:
            self.connect()

    gcs_address = property(lambda self: self.address)

    def connect(self, namespace: str | None = None) -> None:
        init(self.address, namespace=namespace, ignore_reinit_error=True)

    def add_node(
        self,
        wait: bool = True,
        *,
        num_cpus: int = 1,
        num_gpus: int = 0,
        resources: Mapping[str, float] | None = None,
        labels: Mapping[str, str] | None = None,
        object_store_memory: int | None = None,
        **options: Any,
    ) -> Node:
        """Starts a node, and returns when it has joined."""
        if unknown := options.keys() - WITHOUT_EFFECT - {"namespace"}:
            raise TypeError(f"`add_node` has no option {', '.join(sorted(unknown))}")
        Here.test_cluster = self.address = self.address or self._found()
        name = f"test-{len(self._processes)}"
        flags = [f"--name={name}", f"--cpus={num_cpus}", f"--gpus={num_gpus}", f"--python={sys.executable}"]
        flags += [] if num_cpus else ["--runs-python"]
        flags += [f"--resource={key}={amount:g}" for key, amount in (resources or {}).items()]
        flags += [f"--label={key}={value}" for key, value in (labels or {}).items()]
        flags += [f"--store-memory={int(object_store_memory)}"] if object_store_memory else []
        process = self._start("node", "--listen=127.0.0.1:0", *flags, MOBULA_INVITATION=self.address)
        node = Node(self._until(lambda: self._id_of(name)), process)
        self._nodes.append(node)
        self.head_node = self.head_node or node
        self.wait_for_nodes()
        return node

    def remove_node(self, node: Node, allow_graceful: bool = True) -> None:
        """Drains a node, or without `allow_graceful` kills it."""
        self._nodes.remove(node)
        node.process.terminate() if allow_graceful else node.process.kill()
        node.process.wait()
        self.wait_for_nodes()

    def list_all_nodes(self) -> list[Node]:
        return list(self._nodes)

    def wait_for_nodes(self, timeout: float = TIMEOUT_S) -> None:
        """Waits until this program, if it has joined, knows exactly the nodes of the cluster."""
        ids = {node.node_id for node in self._nodes}
        if api.is_initialized():
            self._until(lambda: ids == {node["id"] for node in api.status()["nodes"]}, timeout)

    def shutdown(self) -> None:
        atexit.unregister(self.shutdown)
        if Here.test_cluster == self.address:
            Here.test_cluster = None
        for node in self._nodes:
            node.process.kill()
        for process in self._processes:
            process.terminate()
            process.wait()
        self._nodes.clear()
        self._folder.cleanup()

    def _found(self) -> Any:
        """Starts a node that runs no Python. It lets the others join, whichever of them have been removed."""
        self._start("run", "-n", "1", "--dashboard=0", "--", find_binary(), "node", "--cpus=0")
        return self._until(lambda: self._ask("invite", f"--keys={MEMBERS_MAX}"))

    def _start(self, *arguments: str, **variables: str) -> subprocess.Popen[bytes]:
        import subprocess

        with open(os.path.join(self._folder.name, "log"), "ab") as log:
            options: Any = {"cwd": self._folder.name, "env": {**_environment(), **variables}}
            self._processes.append(
                subprocess.Popen([find_binary(), *arguments], stdout=log, stderr=log, **options)
            )
        return self._processes[-1]

    def _ask(self, *arguments: str) -> str:
        """Returns the output of a command, which is empty if it fails."""
        import subprocess

        options: Any = {"cwd": self._folder.name, "env": _environment(), "capture_output": True}
        return str(subprocess.run([find_binary(), *arguments], text=True, **options).stdout).strip()

    def _id_of(self, name: str) -> str | None:
        nodes = json.loads(self._ask("status", "--json") or "{}").get("nodes", ())
        return next((f"{it['key'][:8]}@{it['boot']}" for it in nodes if f"node={name}" in it["labels"]), None)

    def _until(self, find: Callable[[], Any], timeout: float = TIMEOUT_S) -> Any:
        deadline = monotonic() + timeout
        while not (found := find()):
            if monotonic() > deadline:
                with open(os.path.join(self._folder.name, "log")) as log:
                    raise TimeoutError(f"the nodes were not ready within {timeout} s:\n{log.read()}")
            sleep(POLL_INTERVAL_S)
        return found


def _environment() -> dict[str, str]:
    """These variables would lead to another cluster."""
    others = ("MOBULA_INVITATION", "MOBULA_SOCKET", "MOBULA_STATE")
    return {name: value for name, value in os.environ.items() if name not in others}
