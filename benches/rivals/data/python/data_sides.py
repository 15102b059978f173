"""The turn of a side in Python: data_sides.py SIDE BENCH INPUT OUTPUT. Start-up is not measured."""

import json
import os
import shutil
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

REPEAT_S = 3
TEXT_BENCHES = ("csv", "csv_one_file", "json_lines")
CORES = len(os.sched_getaffinity(0))
MEAN = np.array([0.485, 0.456, 0.406], "f4").reshape(3, 1, 1) * 255
SCALE = 1 / (np.array([0.229, 0.224, 0.225], "f4").reshape(3, 1, 1) * 255)
BATCH = 64
BUDGET = "256MiB"

Encoder = Callable[[list[str]], Any]


def polars_rows(source: str, out: str) -> None:
    pl = import_module("polars")
    large = pl.scan_parquet(source).filter(pl.col("amount") >= 20)
    result = large.with_columns(cents=(pl.col("amount") * 100).round().cast(pl.Int64))
    result.sink_parquet(f"{out}/all.parquet", compression="snappy", engine="streaming")


def polars_text(source: str, out: str) -> None:
    pl = import_module("polars")
    if source.endswith("json_lines"):
        rows = pl.scan_ndjson(f"{source}/*.jsonl")
    else:
        rows = pl.scan_csv(f"{source}/*.csv", try_parse_dates=True)
    rows.sink_parquet(f"{out}/all.parquet", compression="snappy", engine="streaming")


def duckdb_text(source: str, out: str) -> None:
    with import_module("duckdb").connect(config={"autoinstall_known_extensions": False}) as session:
        read = session.read_json if source.endswith("json_lines") else session.read_csv
        read(f"{source}/*").write_parquet(f"{out}/all.parquet", compression="snappy")


def mobula_head(source: str, out: str) -> None:
    rows = import_module("mobula").read_csv(source)
    if rows.schema().names != rows.head(5).column_names:
        sys.exit("the columns differ")


def mobula_iter_batches(source: str, out: str) -> None:
    images = import_module("mobula").read_images(source, size=224).shuffle(seed=1)
    train((batch["pixels"] for batch in images.iter_batches(BATCH, format="torch")), out)


def dataloader_iter_batches(source: str, out: str) -> None:
    train(dataloader(source), out)


@cache
def dataloader(source: str) -> Any:
    """Its workers last from the run that warms up, as they would from one epoch to the next."""
    torch = import_module("torch")

    def load(files: list[Path]) -> Any:
        return torch.from_numpy(np.stack([pixels(file.read_bytes()) for file in files]))

    options = {"num_workers": CORES, "persistent_workers": True, "multiprocessing_context": "fork"}
    files = sorted(Path(source).iterdir())
    return torch.utils.data.DataLoader(files, BATCH, shuffle=True, collate_fn=load, **options)


def ray_iter_batches(source: str, out: str) -> None:
    def decode(batch: Any) -> Any:
        return {"image": np.stack([pixels(file) for file in batch["bytes"]])}

    images = ray_data().read_binary_files(source, shuffle="files").map_batches(decode, batch_size=BATCH)
    train((batch["image"] for batch in images.iter_torch_batches(batch_size=BATCH)), out)


def train(batches: Iterable[Any], out: str) -> None:
    """Stands in for a model on a GPU, and notes the mean colour of some pixels of each image."""
    means = np.concatenate([batch[:, ::8, ::8].numpy().mean(axis=(1, 2)) for batch in batches])
    pq.write_table(pa.table({"mean": means.reshape(-1) / 255}), f"{out}/all.parquet")


def daft_rows(source: str, out: str) -> None:
    daft = import_module("daft")
    amount = daft.col("amount")
    large = daft.read_parquet(f"{source}/*.parquet").where(amount >= 20)
    large.with_column("cents", (amount * 100).round().cast(daft.DataType.int64())).write_parquet(out)


def mobula_rows(source: str, out: str) -> None:
    import_module("mobula").read_parquet(source).map(large_with_cents).write_parquet(out, memory=BUDGET)


def ray_rows(source: str, out: str) -> None:
    large = ray_data().read_parquet(source).filter(expr="amount >= 20")
    large.map_batches(with_cents, batch_format="pyarrow", batch_size=None).write_parquet(out)


def ray_data_rows(data: Any, source: str, out: str) -> None:
    rows = data.read_parquet(source)
    rows.map_batches(large_with_cents, batch_format="pyarrow", batch_size=None).write_parquet(out)


def large_with_cents(table: Any) -> Any:
    return with_cents(table.filter(pc.field("amount") >= 20))


def with_cents(table: Any) -> Any:
    return table.append_column("cents", pc.round(pc.multiply(table["amount"], 100)).cast(pa.int64()))


def pixels(file: bytes) -> Any:
    """OpenCV is faster than Pillow, and than the decoders of Daft and Ray."""
    cv2 = import_module("cv2")
    # Every side has a worker for each core already.
    cv2.setNumThreads(0)
    return cv2.resize(cv2.imdecode(np.frombuffer(file, "u1"), cv2.IMREAD_COLOR_RGB), (224, 224))


def tensors(files: Any) -> list[bytes]:
    results = []
    for file in files.to_pylist():
        planes = pixels(file).transpose(2, 0, 1).astype("f4", order="C")
        planes -= MEAN
        planes *= SCALE
        results.append(planes.tobytes())
    return results


def to_tensors(table: Any) -> Any:
    return pa.table({"path": table["path"], "tensor": tensors(table["bytes"])})


def mobula_images(source: str, out: str) -> None:
    import_module("mobula").read_files(source).map(to_tensors, rows=BATCH).write_parquet(out, memory=BUDGET)


def daft_images(source: str, out: str) -> None:
    daft = import_module("daft")
    function = daft.func.batch(return_dtype=daft.DataType.binary(), batch_size=BATCH)(tensors)
    column = function(daft.functions.download(daft.col("path"))).alias("tensor")
    daft.from_glob_path(f"{source}/*.jpg").select("path", column).write_parquet(out, compression="none")


def ray_images(source: str, out: str) -> None:
    ray_data_images(ray_data(), source, out, compression="none")


def ray_data_images(data: Any, source: str, out: str, **options: str) -> None:
    files = data.read_binary_files(source, include_paths=True)
    converted = files.map_batches(to_tensors, batch_format="pyarrow", batch_size=BATCH)
    converted.write_parquet(out, **options)


@cache
def ray_data(side: str = "ray") -> Any:
    """Starts Ray or Mobula's layer for it, and returns its module `data`."""
    package = "mobula.ray" if side == "mobula" else "ray"
    ray, data = import_module(package), import_module(f"{package}.data")
    ray.init("local", num_cpus=CORES, include_dashboard=False, _node_ip_address="127.0.0.1")
    data.DataContext.get_current().enable_progress_bars = False
    return data


def sentence_transformers() -> Encoder:
    model = import_module("sentence_transformers").SentenceTransformer("all-MiniLM-L6-v2", device="cpu")
    import_module("torch").set_num_threads(CORES)
    return lambda texts: model.encode(texts, batch_size=32)


def onnxruntime() -> Encoder:
    ort, download = import_module("onnxruntime"), import_module("huggingface_hub").hf_hub_download
    ort.disable_telemetry_events()
    weights, tokens = (
        download("Xenova/all-MiniLM-L6-v2", it) for it in ("onnx/model.onnx", "tokenizer.json")
    )
    options = ort.SessionOptions()
    options.intra_op_num_threads = CORES
    session = ort.InferenceSession(weights, options, providers=["CPUExecutionProvider"])
    tokenizer = import_module("tokenizers").Tokenizer.from_file(tokens)
    tokenizer.no_padding()
    return lambda texts: encode_sorted(session, [it.ids for it in tokenizer.encode_batch(texts)])


def encode_sorted(session: Any, texts: list[list[int]]) -> Any:
    order, vectors = np.argsort([-len(text) for text in texts]), np.empty((len(texts), 384), "f4")
    for start in range(0, len(texts), 32):
        rows = order[start : start + 32]
        ids = np.array([texts[row] + [0] * (len(texts[rows[0]]) - len(texts[row])) for row in rows])
        inputs = {"input_ids": ids, "attention_mask": np.sign(ids), "token_type_ids": ids * 0}
        vectors[rows] = (session.run(None, inputs)[0] * (ids > 0)[:, :, None]).sum(axis=1)
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def program_of(side: str, bench: str) -> Any:
    if bench.startswith("ray_data_"):
        return partial(globals()[bench], ray_data(side))
    return globals()[f"{side}_{'text' if bench in TEXT_BENCHES else bench}"]


def warmed_up(side: str, bench: str, source: str, out: str) -> Callable[[], Any]:
    if bench != "embeddings":
        work = program_of(side, bench)
        work(source, out)
        return lambda: work(source, out)
    encode, texts = globals()[side](), Path(source, "texts.txt").read_text().splitlines()
    encode(texts[:64])
    return lambda: pq.write_table(pa.table({"embedding": list(encode(texts))}), f"{out}/all.parquet")


def main(side: str, bench: str, source: str, out: str) -> None:
    if "RIVALS_ISOLATED" not in os.environ:
        sys.exit("error: the rivals must not reach a network; run this through benches/rivals/isolated")
    os.environ["DAFT_PROGRESS_BAR"] = "0"
    # Engines log to standard output, which is reserved for the samples.
    samples = os.dup(1)
    os.dup2(2, 1)
    work = warmed_up(side, bench, source, out)
    seconds: list[float] = []
    while sum(seconds) < REPEAT_S:
        shutil.rmtree(out)
        os.mkdir(out)
        began = time.perf_counter()
        work()
        seconds.append(time.perf_counter() - began)
    rate = int(Path(source).with_suffix(".rows").read_text()) / statistics.median(seconds)
    sample = (
        {"value": 1000 * statistics.median(seconds), "unit": "ms"}
        if bench == "head"
        else {"value": rate, "unit": "row/s"}
    )
    os.write(samples, json.dumps([sample]).encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
