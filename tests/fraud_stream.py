"""Runs the example `fraud_stream` on three nodes and kills one: python fraud_stream.py MOBULA EXAMPLE."""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from sklearn.metrics import roc_auc_score

LIVE_FROM_S = 1_388_534_400
GENERATOR = Path(__file__).resolve().parents[1] / "examples/fraud_stream/ratings.py"
mobula, example = map(os.path.abspath, sys.argv[1:])


def eventually(holds):
    deadline = time.monotonic() + 300
    while not holds():
        assert time.monotonic() < deadline and launcher.poll() is None, status()
        time.sleep(0.3)


def status():
    shown = subprocess.run([mobula, "streams", "show", "fraud", "--json"], capture_output=True)
    return json.loads(shown.stdout)["streams"][0] if shown.returncode == 0 else {}


def verdicts():
    files = sorted(Path("verdicts").glob("[!.]*.jsonl"))
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    ratings = subprocess.check_output([sys.executable, GENERATOR, "6000"], text=True)
    Path("ratings.csv").write_text(ratings)
    times = [float(line.split(",")[3]) for line in ratings.splitlines()]
    live = [at for at in times if at >= LIVE_FROM_S]
    command = [mobula, "run", "-n3", "--dashboard=0", "--", example, "--input=ratings.csv", "--http=0"]
    with subprocess.Popen(command) as launcher:
        try:
            eventually(lambda: status().get("nodes") == 3)
            os.kill(int(Path(".mobula/nodes/node-2/pid").read_text()), 9)
            eventually(lambda: len(verdicts()) >= len(live) and status().get("nodes") == 2)
        finally:
            launcher.terminate()
    assert [verdict["time"] for verdict in verdicts()] == live
    auc = roc_auc_score(*zip(*[(verdict["rating"] < 0, verdict["risk"]) for verdict in verdicts()]))
    assert auc > 0.7, auc
    print(f"{len(live)} verdicts, each once; AUC {auc:.2f}")
