"""Forms a gang, runs it, and forms it again after a failure or a drain, or with more workers."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Any

from .._actors.actors import ActorHandle, actor, kill
from .._keywords import check_options
from .._places import Path
from .._runtime.annotations import signature_of
from .._runtime.driver import status
from .._runtime.errors import MobulaError, UnschedulableError
from .._runtime.notes import note
from .._runtime.objects import put
from .._runtime.options import Options, Within
from .._runtime.reservations import OF_BUNDLES
from ._attempt import Attempt
from ._progress import Progress
from ._ranks import Seat, seats
from ._storage import Saver
from .agent import Agent
from .placing import PATIENCE_S, Member, Newcomers, Room, check_room, enlarge, place, reset
from .result import Report, Result

OF_WORKERS = OF_BUNDLES | {"within", "priority", "env", "name", "retries", "concurrency", "lenient"}
# Agents that keep dying at their start, such as for lack of memory, are given up.
FAILED_ROUNDS_MAX = 4
# Agents import these before they fork, if the driver has. PyTorch's optimizers load `_dynamo` lazily.
PRELOADED = ("numpy", "pandas", "sklearn", "torch", "torch._dynamo", "torchvision", "xgboost")
# How often a gang that is below its largest size looks for new nodes.
GROWTH_INTERVAL_S = 1.0


def run(
    function: Callable[..., Any],
    *,
    args: Sequence[Any] = (),
    workers: int | tuple[int, int] = 1,
    restarts: int = 3,
    cpus: float = 1,
    gpus: float = 0,
    isolate_gpus: bool = False,
    network: bool = False,
    checkpoints: Path | None = None,
    keep: int = 2,
    on_report: Callable[[Report], object] | None = None,
    progress: bool = False,
    **options: Any,
) -> Result:
    """Runs `function(me, *args)` or `function()` on each worker, with the environment variables of torchrun.

        result = mobula.train.run(train, args=[config], workers=4, checkpoints="s3://models/run-7")

    `workers` is a number, or the smallest and the largest acceptable one. `cpus`, `gpus` and the `options`
    `memory`, `resources`, `labels`, `node`, `priority` and `env` apply to each. With `within`, each takes one
    bundle of that reservation. The traffic of collectives is not encrypted, so workers on different hosts
    need `network=True`.

    As under torchrun, a worker sees all GPUs that the gang has on its host, and `me.device` is its own. With
    `isolate_gpus`, which needs `gpus`, it sees only its own, from `cuda:0` on, and its `LOCAL_RANK` is 0.

    With `checkpoints`, a folder or `s3://bucket/prefix`, the newest `keep` states are stored there, and the
    run continues from the newest state that it finds. `on_report` is called in this process with each
    `Report` as it arrives, and `progress` prints the latest metrics.

    When a node is drained, or joins while there are fewer workers than wanted, the workers stop at their next
    state and continue from it; see `Worker.should_save`. That counts as no restart.

    After `restarts` restarts, the next failure is raised. A `CheckpointError` or an exception of `on_report`
    ends the run at once. Each of them has the `Result` so far as its attribute `training_result`.
    """
    fewest, most = (workers, workers) if isinstance(workers, int) else workers
    if not 1 <= fewest <= most:
        raise ValueError(f"`workers` must be at least 1, or a pair such as (2, 8), not {workers!r}")
    if not isinstance(keep, int) or keep < 1:
        raise ValueError(f"`keep` must be a whole number of at least 1, not {keep!r}")
    if isolate_gpus and not gpus:
        raise ValueError("`isolate_gpus` needs workers with GPUs: also pass `gpus`, or leave it out")
    _check_arguments(function, args)
    check_options(run, options, OF_WORKERS)
    chosen = Options().updated(OF_WORKERS, {"cpus": cpus, "gpus": gpus, **options})
    check_room(chosen, fewest)
    work = put((function, tuple(args)))
    imports = [name for name in PRELOADED if name in sys.modules]
    gang, result = Gang(chosen, fewest, most, [gpus > 0, imports], network), Result()
    try:
        with ExitStack() as stack:
            saver = None if checkpoints is None else stack.enter_context(closing(Saver(checkpoints, keep)))
            result = saver.resume() if saver else result
            listeners = [on_report] if on_report else []
            if progress:
                listeners.append(stack.enter_context(closing(Progress())).show)
            stack.callback(gang.close)
            while True:
                gang.form()
                attempt = Attempt(gang.members, result, saver, listeners)
                seated = gang.seats(len(result.failures), restarts, isolate_gpus=isolate_gpus)
                attempt.run(work, seated, gang.can_grow)
                if attempt.is_done():
                    return result
                gang.dismiss(attempt.drained)
                _prepare_restart(attempt, result, restarts)
    except BaseException as error:
        vars(error)["training_result"] = result
        raise


class Gang:
    """An agent for each worker, each within a bundle of its own."""

    def __init__(
        self, options: Options, fewest: int, most: int, arguments: list[Any], network: bool = False
    ) -> None:
        self.options, self.fewest, self.most, self.arguments = options, fewest, most, arguments
        self.network = network
        self.newcomers = Newcomers(options)
        self.looked_at = time.monotonic()
        self.run_id = os.urandom(8).hex()
        self.room: Room | None = None
        #: By bundle.
        self.agents: dict[Within, ActorHandle] = {}
        #: By rank.
        self.members: list[Member] = []

    def form(self) -> None:
        """Replaces the agents that have gone, and finds new room if the gang may change its size."""
        for _ in range(FAILED_ROUNDS_MAX):
            room = self.room = self._find_room()
            bundles = room.bundles()[: self.most]
            self.agents = {it: self.agents.get(it) or self._start_agent(it) for it in bundles}
            answers = dict(zip(bundles, reset(list(self.agents.values()), room)))
            members = [it for it in answers.values() if isinstance(it, Member)]
            deaths = {bundle: it for bundle, it in answers.items() if not isinstance(it, Member)}
            if not deaths:
                machines = [member.machine for member in members]
                self.members = sorted(members, key=lambda member: machines.index(member.machine))
                return
            for bundle in deaths:
                kill(self.agents.pop(bundle))
            if len(bundles) < self.most:
                self.close()
        raise next(iter(deaths.values()))

    def seats(self, restarts: int, restarts_max: int, *, isolate_gpus: bool = False) -> list[Seat]:
        hosts = [member.host for member in self.members]
        is_local = len(set(hosts)) == 1
        if not is_local and not self.network:
            raise UnschedulableError("the workers are on several hosts: permit that with `network=True`")
        shared = {
            "MASTER_ADDR": "127.0.0.1" if is_local else _address_of(self.members[0]),
            "MASTER_PORT": str(self.members[0].port),
            "TORCHELASTIC_RUN_ID": self.run_id,
            "TORCHELASTIC_RESTART_COUNT": str(restarts),
            "TORCHELASTIC_MAX_RESTARTS": str(restarts_max),
            "TORCHELASTIC_USE_AGENT_STORE": "False",
            "ROLE_NAME": "default",
            **({"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"} if is_local else {}),
        }
        return seats(self.members, shared, isolate_gpus=isolate_gpus)

    def can_grow(self) -> bool:
        if time.monotonic() - self.looked_at < GROWTH_INTERVAL_S:
            return False
        self.looked_at = time.monotonic()
        return self._new_room() > 0

    def dismiss(self, ranks: set[int]) -> None:
        """Ends the agents of these ranks, which lets their nodes stop."""
        leaving = [self.members[rank].agent for rank in ranks]
        for bundle in [bundle for bundle, agent in self.agents.items() if agent in leaving]:
            kill(self.agents.pop(bundle))

    def close(self) -> None:
        agents, room, self.agents, self.room = self.agents, self.room, {}, None
        for agent in agents.values():
            kill(agent)
        # If the node has ended, so has the reservation, and the run already has that error.
        with suppress(MobulaError):
            if room:
                room.release()

    def _find_room(self) -> Room:
        # Two gangs that each kept a part of their room could wait for each other.
        if self.room and not self.room.is_placed(PATIENCE_S):
            self.close()
        # A node that joins from now on may come too late for this round.
        newcomers = Newcomers(self.options)
        if self.room is None:
            self.room, self.newcomers = place(self.options, self.fewest, self.most), newcomers
        elif count := self._new_room():
            enlarge(self.room, self.options, count)
            self.newcomers = newcomers
        return self.room

    def _new_room(self) -> int:
        missing = self.most - len(self.room.bundles()) if self.room and self.room.is_own else 0
        return missing and self.newcomers.room(missing, self.network)

    def _start_agent(self, bundle: Within) -> ActorHandle:
        # The bundle decides on the node and the priority.
        options = {name: getattr(self.options, name) for name in OF_WORKERS - {"node", "priority", "within"}}
        return actor(Agent, within=bundle, **options).remote(*self.arguments)


def _prepare_restart(attempt: Attempt, result: Result, restarts: int) -> None:
    """Counts the end of an attempt, and raises its failure if that is one too many."""
    if attempt.failure is None or attempt.drained:
        result.moves += 1
        where = f"after step {result.checkpoint.step}" if result.checkpoint else "from the start"
        note(f"the workers move, and continue {where}")
    elif len(result.failures) >= restarts:
        raise attempt.failure
    else:
        note(f"restarting the workers after {attempt.failure!r}")
        result.failures.append(attempt.failure)
    result._roll_back()


def _check_arguments(function: Callable[..., Any], args: Sequence[Any]) -> None:
    if not isinstance(args, (list, tuple)):
        raise TypeError(f"`args` must be a list or a tuple, not {type(args).__name__}")
    # Some built-in functions have no signature.
    with suppress(ValueError):
        signature = signature_of(function)
        try:
            if args or signature.parameters:
                signature.bind(None, *args)
        except TypeError as error:
            raise TypeError(f"the training function is called as `function(me, *args)`: {error}") from None


def _address_of(member: Member) -> str:
    """Prefers the address that its node announces, since the name of a pod resolves only in that pod."""
    nodes = (node for node in status()["nodes"] if node["id"] == member.node)
    hosts = (node["host"] for node in nodes if "/p2p-circuit" not in node["address"])
    return next((str(host) for host in hosts if host not in ("127.0.0.1", "::1")), member.host)
