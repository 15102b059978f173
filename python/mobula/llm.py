"""Model servers such as llama.cpp, vLLM and SGLang as supervised replicas.

See `docs/guides/serving/llm.md` of Mobula.

import mobula
from openai import OpenAI

llm = mobula.llm.start("smol", "llama-server -m smol.gguf --port {port}", replicas=(1, 4))
client = OpenAI(base_url=llm.url, api_key=llm.key)
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Any

from ._data.generate import Endpoint
from ._platform import host_id
from ._runtime.env import Env
from ._runtime.options import Within
from ._serving.calls import gateway
from ._serving.deployment import KINDS, Running, ServiceError
from ._serving.settings import checked_share, start_request
from ._serving.versions import Command, Version

__all__ = ["Model", "ServiceError", "find", "start"]


class Model(Running):
    """A pool of model servers, with the methods of a `Deployment`.

    It can be passed to tasks, actors, replicas and `Pipeline.generate` on any node.
    """

    def __init__(self, name: str, env: Env | None = None) -> None:
        super().__init__(name, env)
        self._entrance: dict[str, str] | None = None

    @property
    def url(self) -> str:
        """The base URL for OpenAI's clients in this process. It ends in `/v1`."""
        return f"{self._reach()['url']}/v1"

    @property
    def key(self) -> str:
        """The API key for `url`."""
        return self._reach()["key"]

    def update(self, command: Command) -> None:
        """Replaces the servers one by one, which needs capacity for one more.

        Raises `ServiceError` if the new command does not become healthy. The old servers then stay.
        """
        self._change("Update", Version.of_command(command))

    def canary(self, command: Command, share: float) -> None:
        """Starts a second command, or replaces it. Once it is ready, it gets `share` of the conversations."""
        self._change({"Canary": checked_share(share)}, Version.of_command(command))

    def __repr__(self) -> str:
        return f"Model({self.name})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _restore, (self.name,)

    def _reach(self) -> dict[str, str]:
        """The node of this process opens a listener for it, unless it has started the service itself."""
        self._entrance = self._entrance or gateway(self.name)
        return self._entrance

    def _endpoint(self) -> Endpoint:
        return Endpoint(self.url, self.key, self.name, host_id())


def start(
    name: str,
    command: Command,
    *,
    replicas: int | tuple[int, int] = 1,
    listen: int | str = 0,
    cpus: float = 0,
    gpus: float = 0,
    memory: int | str = 0,
    labels: Sequence[str] = (),
    priority: int = 0,
    within: Within | None = None,
    env: Env | None = None,
    detached: bool = False,
    **settings: Any,
) -> Model:
    """Runs a server with OpenAI's API as the replicas of a service, and returns once it is healthy.

    In `command`, `{port}` stands for the port of a replica and `{key}` for its API key. The other options are
    those of `mobula.serving.start`. The service has a free port on loopback by default, which takes
    `Model.key` and the tokens in the file `tokens`. If it is detached or has TLS, only that file protects its
    port, as with `mobula llm`. Raises `ServiceError` with the last line of a server that does not start.
    """
    needs = dict(cpus=cpus, gpus=gpus, memory=memory, labels=labels, priority=priority, within=within)
    request = start_request(replicas, listen, needs, detached, settings)
    key = None if detached or settings.get("tls_cert") else secrets.token_hex(16)
    model = Model(name, env)
    model._start(Version.of_command(command), {**request, "token": key})
    if key is not None:
        model._entrance = {"url": model._address, "key": key}
    return model


def find(name: str, *, env: Env | None = None) -> Model:
    """Returns model servers that `start` or `mobula llm` has started on this cluster.

    Raises `ServiceError` if there are none of this name.
    """
    model = Model(name, env)._find()
    if model._interface != "Model":
        raise ServiceError(f"{name} is {KINDS[model._interface]}: use `mobula.serving.find`")
    return model


def _restore(name: str) -> Model:
    model = Model(name)
    model._interface = "Model"
    return model
