"""Runs the introductory programs of Ray's guides for Tune and Serve, unchanged, on `mobula.ray`.

    python tests/ray_programs/guides.py RAY_SOURCE [--nodes 3] [--only TEXT]

`.ci/steps.sh` says what to install. Each program runs in a network namespace that has only
loopback, so its models must be in the cache of Hugging Face already. Random images stand in for MNIST.
"""

import argparse
import os
import re
import struct
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

SERVE, TUNE = "doc/source/serve/doc_code", "doc/source/tune/doc_code"
# Each program, and a pattern for what it prints. Those without one check themselves, or print nothing.
PROGRAMS = {
    f"{SERVE}/quickstart.py": "{'result': 'Hello world!'}",
    f"{SERVE}/quickstart_composed.py": "{'result': 101.5}",
    f"{SERVE}/fastapi_example.py": "Hello Theodore!",
    f"{SERVE}/transformers_example.py": "'label': 'POSITIVE', 'score': 0.9998",
    f"{SERVE}/sklearn_quickstart.py": '{"result": ?"[a-z]+"}',
    f"{SERVE}/key_concepts.py": "",
    f"{SERVE}/getting_started/model_deployment.py": "Bonjour monde!",
    f"{SERVE}/getting_started/model_deployment_full.py": "",
    f"{SERVE}/getting_started/translator.py": "le meilleur des temps",
    f"{SERVE}/model_composition/language_example.py": "Hola Dora",
    f"{SERVE}/model_composition/chaining_example.py": "",
    f"{SERVE}/model_composition/streaming_example.py": "",
    f"{SERVE}/model_composition/response_to_object_ref_example.py": "",
    f"{SERVE}/http_guide/http_guide.py": "",
    f"{SERVE}/http_guide/streaming_example.py": "Client disconnecting",
    "python/ray/tune/tests/example.py": "Best config:  {'alpha': 0.1,",
    "python/ray/tune/tests/tutorial.py": "",
    f"{TUNE}/key_concepts.py": "",
    f"{TUNE}/keras_hyperopt.py": "",
    f"{TUNE}/pytorch_optuna.py": "Best config is: {'lr'",
    f"{TUNE}/fault_tolerance.py": "",
}
# The end of tutorial.py imports a model from the examples in Ray's own package.
WITH_EXAMPLES = """
import runpy, sys, cloudpickle, ray.tune
ray.tune.__path__.append(sys.argv.pop())
from ray.tune.examples import mnist_pytorch, mnist_pytorch_trainable
ray.tune.__path__.pop()
cloudpickle.register_pickle_by_value(mnist_pytorch)
cloudpickle.register_pickle_by_value(mnist_pytorch_trainable)
runpy.run_path(sys.argv.pop(), run_name="__main__")
"""
VARIABLES = {
    "DO_NOT_TRACK": "1",
    "HF_HOME": os.environ.get("HF_HOME", os.path.expanduser("~/.cache/huggingface")),
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_OFFLINE": "1",
    "KERAS_BACKEND": "torch",
    "MPLBACKEND": "agg",
}
INSIDE = "RAY_PROGRAMS_INSIDE"
IMAGES = 128
TIMEOUT_S = 1800


def isolate():
    """Starts this program again, without a network and with a home of its own."""
    namespace = ["unshare", "--net", *["--map-root-user"] * (os.geteuid() != 0)]
    command = [*namespace, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv]
    with tempfile.TemporaryDirectory() as home:
        return subprocess.run(command, env={**os.environ, **VARIABLES, "HOME": home, INSIDE: "1"}).returncode


def run_all(source, nodes, only):
    os.chdir(Path.home())
    write_images(Path("data/MNIST/raw"))
    with cluster(nodes):
        outcomes = [passes(source, name, nodes) for name in PROGRAMS if re.search(only, name)]
    print(f"{sum(outcomes)} of {len(outcomes)} programs pass with {nodes} node(s)")
    return int(not outcomes or not all(outcomes))


def passes(source, name, nodes):
    program, began = [source / name], time.monotonic()
    if name.endswith("tutorial.py"):
        program = ["-c", WITH_EXAMPLES, *program, source / "python/ray/tune"]
    done = python(*program)
    # A trial that fails does not fail its program.
    is_good = done.returncode == 0 and re.search(PROGRAMS[name], done.stdout) and "failed" not in done.stdout
    is_good = bool(is_good and (nodes == 1 or f"with {nodes} nodes" in done.stdout))
    print(f"{'ok' if is_good else 'FAILED':6} {time.monotonic() - began:4.0f} s  {name}", flush=True)
    if not is_good:
        print(done.stdout[-4000:], flush=True)
    if nodes > 1 and name.startswith(SERVE):
        # As in Ray, applications stay on a cluster.
        python("-c", "from ray import serve; serve.shutdown()").check_returncode()
    return is_good


def python(*arguments):
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    return subprocess.run([sys.executable, "-m", "mobula.ray", *arguments], timeout=TIMEOUT_S, **output)


@contextmanager
def cluster(nodes):
    if nodes == 1:
        yield
        return
    log, node = Path("nodes.log"), ["mobula", "node", "--cpus=1", f"--python={sys.executable}"]
    with log.open("w") as file:
        launcher = subprocess.Popen(["mobula", "run", f"-n{nodes}", "--", *node], stdout=file, stderr=file)
    try:
        # Each node prints its address once it has met the others.
        while len(re.findall(r"node-\d+ \| /ip4", log.read_text())) < nodes:
            assert launcher.poll() is None, log.read_text()
            time.sleep(0.1)
        yield
    finally:
        launcher.terminate()
        launcher.wait()


def write_images(folder):
    folder.mkdir(parents=True)
    for part in ("train", "t10k"):
        images = struct.pack(">4I", 0x803, IMAGES, 28, 28) + os.urandom(IMAGES * 28 * 28)
        labels = struct.pack(">2I", 0x801, IMAGES) + bytes(index % 10 for index in range(IMAGES))
        (folder / f"{part}-images-idx3-ubyte").write_bytes(images)
        (folder / f"{part}-labels-idx1-ubyte").write_bytes(labels)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("source", type=lambda path: Path(path).resolve(), help="a checkout of Ray")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--only", default="", help="a pattern for the paths of the programs")
    given = parser.parse_args()
    sys.exit(run_all(**vars(given)) if INSIDE in os.environ else isolate())
