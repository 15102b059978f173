"""What an operator does to a declared cluster, one scene after the other. `check.py` starts it.

Usage: scenes.py PROGRAM [SCENE...]
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from operator_tools import (
    Load,
    apply,
    await_rollout,
    container,
    eventually,
    kubectl,
    pods,
    python_in,
    ready_pods,
    replicas,
    run,
)

PROGRAM = sys.argv[1]
VISITS = "import orders; found = orders.visits.read(orders.Visitor, 1); print(found and found.state.visits)"


def start() -> None:
    gpus = json.dumps({"status": {"capacity": {"nvidia.com/gpu": "2"}}})
    kubectl("patch node machine --subresource=status --type=merge -p", gpus)
    kubectl("label node machine pool=gpu")
    kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted")
    kubectl("create secret generic db --from-literal=password=sesame")
    apply(PROGRAM)
    eventually("three pods are ready", lambda: len(ready_pods()) == 3)
    assert replicas(), "the pods are ready, but the service does not answer"
    python_in("shop-0", "import orders; orders.order.start('first')")
    eventually("the stream has counted", lambda: python_in("shop-1", VISITS) == "1")
    log = kubectl("logs shop-0")
    assert "boot number" not in log and not re.search(r"need no token.*:7001", log), log


def commands() -> None:
    expected = {"status": "shop-2", "top": "shop-2", "tree": "replica", "logs": "shop-", "streams": "visits"}
    expected |= {"why Model": "Model", "submit -- echo hello": "hello", "services": "Model"}
    for command, text in {**expected, "flows": "first"}.items():
        assert text in (said := kubectl(f"exec shop-1 -- mobula {command}")), said
    forward = subprocess.Popen("kubectl port-forward shop-0 7000".split(), stdout=subprocess.PIPE)
    try:
        assert forward.stdout and forward.stdout.readline()
        # A laptop has no route to the pods. Only the kubelet, which runs here too, needs one.
        rule = "ip daddr 10.88.0.0/24 tcp dport 7000 drop"
        run("nft", f"table ip laptop {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}")
        for command, text in expected.items():
            said = run(PROGRAM, *command.split())
            assert text in said and not re.search("no (reply|answer) from", said, re.IGNORECASE), said
    finally:
        forward.terminate()
        forward.wait()


def resize() -> None:
    before = ready_pods()
    apply(PROGRAM, "--nodes=4")
    eventually("four pods are ready", lambda: len(ready_pods()) == 4)
    apply(PROGRAM)
    eventually("the fourth pod has gone", lambda: len(pods()) == 3)
    assert ready_pods() == before
    assert_no_alarm()


def restart() -> None:
    before = ready_pods()
    with Load():
        kubectl("rollout restart statefulset/shop")
        await_rollout()
        eventually("each pod has a replica", lambda: len({pod for _, pod, _ in replicas()}) == 3)
    assert not set(before.values()) & set(ready_pods().values())
    assert_no_alarm()


def assert_no_alarm() -> None:
    """Checks the counters whose alerts an ordinary rollout must not fire."""

    def reported_by(pod: str) -> str:
        metrics = kubectl(f"get --raw /api/v1/namespaces/default/pods/{pod}:7001/proxy/metrics")
        return metrics if "mobula_members_died_total" in metrics else ""

    for pod in ready_pods():
        metrics = eventually(f"{pod} has reported its metrics", partial(reported_by, pod))
        assert not (
            found := re.findall(r"(?m)^mobula_(?:members_died|dead_letters)_total\S* [1-9].*", metrics)
        ), found


def crash() -> None:
    before = eventually("each pod has a replica", lambda: len(found := replicas()) == 3 and found)
    controller = controlling_pod()
    task = container(pods()[controller])["containerID"].removeprefix("containerd://")
    run("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", task)
    eventually(
        "the pod is back", lambda: container(pods()[controller])["restartCount"] and len(ready_pods()) == 3
    )
    after = eventually("there are three replicas again", lambda: len(found := replicas()) == 3 and found)
    assert before and after and {it for it in before if it[1] != controller} <= after, (before, after)


def controlling_pod() -> str:
    """Returns the pod whose node has the tree of the replicas."""
    trees, status = (json.loads(kubectl(f"exec shop-0 -- mobula {it} --json")) for it in ("tree", "status"))
    [key] = [node["key"] for node in trees["nodes"] if "replica-" in json.dumps(node["lines"])]
    labels = [label for node in status["nodes"] if node["key"] == key for label in node["labels"]]
    return str(next(label for label in labels if label.startswith("node=")).removeprefix("node="))


def gpu_work() -> None:
    task = (
        "import mobula, socket; print(mobula.get(mobula.task(lambda: socket.gethostname(), gpus=1).remote()))"
    )
    eventually("the group is at zero", lambda: not pods("shop-gpu"))
    assert python_in("shop-0", task) == "shop-gpu-0"
    # It keeps the pod through the next rollouts.
    hold = "mobula.actor(list, gpus=1, restarts=1, name='hold', detached=True).remote()"
    python_in("shop-0", f"import mobula; mobula.get({hold}.copy.remote())")


def broken_image() -> None:
    before = ready_pods()
    with Load():
        apply(PROGRAM, "shop", "shop:broken")
        eventually(
            "a pod fails twice",
            lambda: container(pods().get("shop-2", {"status": {}})).get("restartCount", 0) > 1,
        )
        eventually("it says why", lambda: "the weights are broken" in kubectl("describe pod shop-2"))
        del before["shop-2"]
        assert ready_pods() == before
        assert {weights for weights, _, _ in replicas()} == {"1"}


def new_image() -> None:
    with Load():
        apply(PROGRAM, "shop", "shop:2")
        if "shop-2" not in ready_pods():
            # Kubernetes does not replace a pod that has never been ready.
            kubectl("delete pod shop-2 --ignore-not-found")
        await_rollout()
        eventually("all replicas have the new weights", lambda: {it[0] for it in replicas()} == {"2"})


def gpu_idle() -> None:
    """After a rollout, the pod with the GPU is the oldest, and so has to scale itself away (AD-2)."""
    python_in("shop-0", "import mobula; mobula.kill(mobula.lookup('hold'))")
    eventually("the group is back at zero", lambda: not pods("shop-gpu"))


def full_stop() -> None:
    before = set(ready_pods().values())
    kubectl("delete pod --all")
    eventually("three new pods are ready", lambda: len(set(ready_pods().values()) - before) == 3)
    assert replicas(), "the pods are ready, but the service does not answer"
    finish = (
        "import orders; run = orders.order.start('first'); run.signal('paid', 'yes'); print(run.result())"
    )
    assert "first" in kubectl("exec shop-2 -- mobula flows")
    assert python_in("shop-2", finish) == "yes"
    for pod in pods():
        python_in(pod, """print('{"visitor": 1}', file=open("visits.jsonl", "a"))""")
    eventually("the stream continues", lambda: python_in("shop-1", VISITS) == "2")


def gpu_service() -> None:
    """The pods that have yet to be replaced know nothing of the service, but must add its pod."""
    declared = "model.py:Model --name=large --listen=9000 --gpus=1"
    apply(PROGRAM, "shop", "shop:2", "--", "node", "--serve", declared)
    eventually(
        "it is served", lambda: re.search(r"large +class +1", kubectl("exec shop-0 -- mobula services"))
    )


def removed_service() -> None:
    """The last pod that declares it stops it, and then nothing keeps the pod with the GPU."""
    await_rollout()
    apply(PROGRAM, "shop", "shop:2")
    await_rollout()
    assert "large" not in kubectl("exec shop-0 -- mobula services")
    eventually("the group is back at zero", lambda: not pods("shop-gpu"))


def training() -> None:
    source = """if True:
        import os, socket, mobula

        def meet(me):
            address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
            server = socket.create_server(("", address[1])) if me.rank == 0 else None
            me.gather()
            socket.create_connection(address, 10).close()
            me.gather()
            return socket.gethostname()

        print(len(set(mobula.train.run(meet, workers=2, cpus=1, network=True).values)))
    """
    assert python_in("shop-0", source).splitlines()[-1] == "2"


def database_outage() -> None:
    before = ready_pods()["shop-1"]
    rule = "tcp dport 5432 reject with tcp reset"
    run("nft", f"table ip outage {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}")
    with Load():
        kubectl("delete pod shop-1")
        eventually("the pod is ready again", lambda: ready_pods().get("shop-1", before) != before)
    assert not container(pods()["shop-1"])["restartCount"]
    run("nft", "delete table ip outage")
    eventually("it has the journal", lambda: "the journal is available" in kubectl("logs shop-1"))
    finish = "import orders; run = orders.order.start('late'); run.signal('paid', 'yes'); print(run.result())"
    assert python_in("shop-1", finish) == "yes"


def outgrown_memory() -> None:
    """The trial reserves nothing and passes, so only a replica with the real demands shows the fault."""
    before = ready_pods()
    del before["shop-2"]
    with Load():
        service = "memory = '100MiB'\nargs = { variant = 'x', mebibytes = 200 }"
        apply(PROGRAM, "shop", "shop:2", service=service)
        eventually(
            "the first pod says why it is not ready",
            lambda: re.search("does not run on shop-2: .*memory", kubectl("exec shop-0 -- mobula services")),
        )
        assert ready_pods() == before
        assert {weights for weights, _, _ in replicas()} == {"2"}
        apply(PROGRAM, "shop", "shop:2")
        kubectl("delete pod shop-2 --ignore-not-found")
        await_rollout()


def half_a_pod() -> None:
    """The new pods have no memory for a second replica, and no `memory` says so."""
    roll_out("a", "args = { variant = 'a', mebibytes = 520 }")


def full_gpus() -> None:
    """The first rollout takes all GPUs."""
    for variant in "bc":
        roll_out(variant, f"gpus = 1\nargs = {{ variant = '{variant}' }}", "--", "node", "--gpus=1")


def roll_out(variant: str, service: str, *arguments: str) -> None:
    with Load():
        apply(PROGRAM, "shop", "shop:2", *arguments, service=service)
        await_rollout()
        eventually("all replicas are new", lambda: [it[0] for it in replicas()] == [f"2{variant}"] * 3)
    assert_no_alarm()


def main(*chosen: str) -> None:
    # The state of the cluster, which is removed with it.
    os.chdir(Path(os.environ["KUBECONFIG"]).parent)
    # `mobula services` needs the Python package on this side too.
    os.environ["PYTHONPATH"] = os.path.abspath("../layer/usr/local/lib/python3.11/dist-packages")
    scenes = {
        it.__name__: it
        for it in (
            start,
            commands,
            resize,
            restart,
            crash,
            gpu_work,
            broken_image,
            new_image,
            gpu_idle,
            full_stop,
            gpu_service,
            removed_service,
            training,
            database_outage,
            outgrown_memory,
            half_a_pod,
            full_gpus,
        )
    }
    for name in chosen or scenes:
        began = time.monotonic()
        try:
            scenes[name]()
        except Exception:
            subprocess.run("kubectl get pods".split())
            subprocess.run("kubectl logs -l app.kubernetes.io/part-of=shop --prefix --tail=25".split())
            raise
        print(f"{name}: passed in {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main(*sys.argv[2:])
