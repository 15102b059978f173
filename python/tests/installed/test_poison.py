"""In each use of Python, a sticky CUDA error ends the process, and an ordinary one does not."""

import os
import sys
import types
from dataclasses import dataclass
from urllib.parse import urlencode

import mobula
import pyarrow as pa
from fastapi import FastAPI, HTTPException
from mobula import streams
from served import ask
from streams_app import append

from support import TestCase, eventually, get

STICKY = "CUDA error: device-side assert triggered"
ORDINARY = [
    RuntimeError("CUDA out of memory"),
    ValueError(f"the user has typed {STICKY}"),
    mobula.Err(STICKY),
]


class Model:
    def ask(self, error: str = ""):
        if error:
            raise RuntimeError(error)
        return os.getpid()


app = FastAPI()
app.post("/ask")(Model().ask)
catching = FastAPI()


@catching.post("/ask")
async def ask_and_catch(error: str = ""):
    try:
        return Model().ask(error)
    except Exception as cause:
        raise HTTPException(500, str(cause)) from cause


def compute(is_poison):
    """Imitates PyTorch, whose error may well have another text. Returns the id of its process."""
    if is_poison:
        sys.modules["torch.cuda"] = types.SimpleNamespace(is_initialized=lambda: True, synchronize=fail)
    if "torch.cuda" in sys.modules:
        raise RuntimeError("CUBLAS_STATUS_EXECUTION_FAILED")
    return os.getpid()


def fail():
    raise RuntimeError(STICKY)


def is_first(marker):
    first = not os.path.exists(marker)
    open(marker, "w").close()
    return first


def embed(marker: str) -> int:
    return compute(is_first(marker))


@mobula.workflow("embedding/1")
async def embedding(flow: mobula.Flow, marker: str) -> int:
    return await flow.step(embed, marker)


@dataclass
class Card:
    def handle(self, event, ctx):
        compute(event["n"] == 1)
        ctx.emit(event["n"])


class Poison(TestCase):
    def setUp(self):
        super().setUp()
        mobula.init(cpus=2, gpus=1, journal=self.folder / "journal.db")
        self.addCleanup(mobula.shutdown)

    def test_an_actor_starts_again_only_after_a_sticky_error(self):
        @mobula.actor(gpus=1, restarts=1)
        class Model:
            def ask(self, error=None):
                if error:
                    raise error
                return os.getpid()

            def call(self):
                get(mobula.task(fail).remote())

        model = Model.remote()
        first = get(model.ask.remote())
        for error in ORDINARY:
            self.assertRaises(type(error), get, model.ask.remote(error))
        self.assertRaisesRegex(RuntimeError, STICKY, get, model.call.remote())
        self.assertEqual(get(model.ask.remote()), first)
        self.assertRaises(mobula.ActorDiedError, get, model.ask.remote(RuntimeError(STICKY)))
        self.assertNotEqual(get(model.ask.remote()), first)

    def test_the_tasks_after_a_poisoned_one_get_another_process(self):
        task = mobula.task(compute, cpus=2)
        self.assertRaisesRegex(RuntimeError, "CUBLAS", get, task.remote(True))
        self.assertEqual(len(get([task.remote(False) for _ in range(4)])), 4)

    def test_a_pipeline_sets_only_the_bad_row_aside(self):
        rows = mobula.from_arrow(pa.table({"id": range(12)}))
        of_tables = rows.map(lambda table: compute(9 in table["id"].to_pylist()) and table)
        of_rows = rows.map_rows(lambda row: compute(row["id"] == 9) and row, rows=2)
        for number, pipeline in enumerate([of_tables, of_rows]):
            out = self.folder / str(number)
            self.assertEqual(pipeline.write_parquet(out, bad_rows_max=0.5).bad_rows, 1)
            self.assertEqual(mobula.read_parquet(out).to_arrow()["id"].to_pylist(), [*range(9), 10, 11])

    def test_the_next_attempt_of_a_step_gets_another_process(self):
        self.assertIsInstance(embedding.start("one", str(self.folder / "marker")).result(timeout=60), int)

    def test_a_stream_stops_at_the_event_and_sets_no_later_one_aside(self):
        events = [{"card": 1, "n": n} for n in range(3)]
        stream = streams.json_lines(append(self.folder / "in.jsonl", events)).by("card", Card)
        with self.assertRaisesRegex(streams.StreamStuck, "(?s)line 2.*context is poisoned"):
            stream.workers(1).write(streams.json_lines(self.folder / "out")).run()

    def test_a_replica_is_replaced_only_after_a_sticky_error(self):
        for served in Model, app, catching:
            with (
                self.subTest(served),
                mobula.serving.start(served, name="model", gpus=1, listen=0) as service,
            ):
                self.assert_replaced(service.url)

    def assert_replaced(self, url):
        def request(**query):
            return ask(url, f"/ask?{urlencode(query)}", {})

        first = request().json
        self.assertEqual(request(error="CUDA out of memory").status, 500)
        self.assertEqual(request().json, first)
        self.assertGreaterEqual(request(error=STICKY).status, 500)
        eventually(lambda: (it := request()).status == 200 and it.json != first)
