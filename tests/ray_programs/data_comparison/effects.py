"""Generates programs whose functions raise, have effects, or use the session, and those that run twice."""

import builtins

# Each calls `visit` with the ids of its rows.
STAGES = {
    "map": "map(lambda row: visit([row['id']]) or row)",
    "filter": "filter(lambda row: not visit([row['id']]))",
    "flat_map": "flat_map(lambda row: visit([row['id']]) or [row])",
    "map_batches": "map_batches(lambda batch: visit(batch['id']) or batch, batch_size=20)",
    "class": "map_batches(type('Stage', (), {'__call__': lambda _, b: visit(b['id']) or b}), concurrency=1)",
    "map_groups": "groupby('shop').map_groups(lambda batch: visit(sorted(batch['id'])) or batch)",
}
SOURCE = "ds = ray.data.from_arrow(pa.table({'id': range(40), 'shop': ['a'] * 40}))"
ENDS = ["ds.take_all()", "ds.materialize()", "ds.write_parquet(f'{OUT}/rows')", "list(ds.iter_batches())"]
ERRORS = ["ValueError", "KeyError", "ZeroDivisionError", "FileNotFoundError", "OwnError"]
BREAKING_ONCE = """def visit(ids):
    for number in ids:
        if number == {row} and not os.path.exists(f"{{OUT}}/broke"):
            Path(OUT, "broke").touch()
            {failure}
        with open(f"{{OUT}}/log", "a") as log:
            print(number, file=log)
"""
# Rows after the one that fails may be under way in other processes, so only repetitions count.
EFFECTS = """try:
    {end}
finally:
    effects = Path(OUT, "log").read_text().split()
    note("repeated effects", len(effects) - len(set(effects)))"""
BLOCKLIST = """@ray.remote(num_cpus=0)
class Blocklist:
    def __init__(self, ids=()):
        self.ids = list(ids)

    def all(self):
        return self.ids

name = os.path.basename(OUT)
handle = Blocklist.options(name=name).remote(range(30))
reference = ray.put(list(range(20)))
ray.get(handle.all.remote())
"""
# Each gives the ids that a stage leaves out.
LOOKUPS = {
    "variable": "range(int(os.environ.get('SCORE_LIMIT', 0)))",
    "reference": "ray.get(reference)",
    "handle": "ray.get(handle.all.remote())",
    "named_actor": "ray.get(ray.get_actor(name).all.remote())",
    "get_if_exists": "ray.get(Blocklist.options(name=name, get_if_exists=True).remote().all.remote())",
    "task": "ray.get(ray.remote(num_cpus=0)(lambda: [1, 2]).remote())",
}
LOOKING_STAGES = [
    "map_batches(lambda batch: {'id': np.setdiff1d(batch['id'], blocked())})",
    "map_batches(type('Stage', (), {'__call__': lambda _, b: {'id': np.setdiff1d(b['id'], blocked())}}), "
    "concurrency=1)",
    "filter(lambda row: row['id'] not in blocked())",
]
# Mistakes and corners, as calls of the dataset in `SOURCE`.
CORNERS = {
    "change_in_place": "map_batches(lambda batch: batch['id'].__imul__(2) is None or batch).take(2)",
    "change_of_a_copy": "map_batches(lambda b: b['id'].__imul__(2) is None or b, "
    "zero_copy_batch=False).take(2)",
    "row_is_no_dict": "map(lambda row: 1).take_all()",
    "batch_is_a_list": "map_batches(lambda batch: [1]).take_all()",
    "unequal_columns": "map_batches(lambda batch: {'a': [1], 'b': [1, 2]}).take_all()",
    "unequal_rows": "limit(2).map(lambda row: {'a': 1} if row['id'] else {'b': 2}).take_all()",
    "select_absent": "select_columns(['absent']).take_all()",
    "sort_absent": "sort('absent').take_all()",
    "sum_absent": "sum('absent')",
    "no_batch_size": "map_batches(lambda batch: batch, batch_size=0).count()",
    "unknown_format": "map_batches(lambda batch: batch, batch_format='excel').count()",
    "too_many_rows": "take_all(limit=3)",
    "sum_of_nothing": "filter(lambda row: False).sum('id')",
    "batch_of_nothing": "filter(lambda row: False).take_batch()",
    "duplicate_in_batch": "map_batches(lambda b: {'n': [1 // (len(b['id']) - 40)]}, batch_size=40).count()",
    "unequal_zip": "zip(ray.data.range(3)).take_all()",
    "zip_of_equal_names": "zip(ds).take(1)",
    "whole_sample": "random_sample(1.0).count()",
    "types": "schema().types",
    "own_aggregation": "aggregate(ray.data.aggregate.AggregateFn(lambda key: 0, lambda a, b: a + b, "
    "accumulate_row=lambda a, row: a + row['id'] ** 2, name='squares'))",
}
CHANCES = {
    "shuffle": "random_shuffle()",
    "noise": "map_batches(lambda batch: {'id': np.random.default_rng().random(len(batch['id']))})",
    "kept_shuffle": "random_shuffle().materialize()",
}
TRAINING = """import ray.train
try:
    from ray.train.v2.api.data_parallel_trainer import DataParallelTrainer
except ImportError:
    from ray.train.data_parallel_trainer import DataParallelTrainer

def loop():
    for name in datasets:
        shard = ray.train.get_dataset_shard(name)
        epochs = {{tuple(row["id"] for row in shard.iter_rows()) for _ in range(3)}}
        Path(OUT, name).write_text(f"{{len(epochs)}} different epochs of {{set(map(len, epochs))}} rows")

datasets = {{{datasets}}}
scaling, run = ray.train.ScalingConfig(num_workers=1), ray.train.RunConfig(storage_path=f"{{OUT}}/runs")
DataParallelTrainer(loop, scaling_config=scaling, run_config=run, datasets=datasets).fit()
note("epochs", {{name: Path(OUT, name).read_text() for name in datasets}})"""
SPLITTING = """[shard] = ray.data.range(50, override_num_blocks=2).{chance}.streaming_split(1)
note("different epochs", len({{tuple(row["id"] for row in shard.iter_rows()) for _ in range(3)}}))"""
# The first run stalls at its last file. It is killed once it has written something, or seems not to do that.
KILLED_WRITE = '''import subprocess, sys, time
import pyarrow.parquet

JOB = """
import os, threading, ray

def score(batch):
    model = os.environ["MODEL"]
    if model == "old" and batch["id"].max() >= 180_000:
        open("stalled", "w").close()
        threading.Event().wait()
    return {"id": batch["id"], "model": [model] * len(batch["id"])}

ray.init("local", num_cpus=2, include_dashboard=False)
ray.data.read_parquet("in").map_batches(score, batch_size=10_000).write_parquet("out", mode="overwrite")
"""
Path(OUT, "in").mkdir()
for start in range(0, 200_000, 20_000):
    table = pa.table({"id": range(start, start + 20_000)})
    pyarrow.parquet.write_table(table, f"{OUT}/in/{start:06}.parquet")
first = subprocess.Popen([sys.executable, "-c", JOB], cwd=OUT, env={**os.environ, "MODEL": "old"})
while not Path(OUT, "stalled").exists() and first.poll() is None:
    time.sleep(0.1)
deadline = time.monotonic() + 10
while not any(Path(OUT, "out").rglob("*.parquet")) and time.monotonic() < deadline:
    time.sleep(0.1)
note("is killed", first.poll() is None)
first.terminate()
first.wait()
subprocess.run([sys.executable, "-c", JOB], cwd=OUT, env={**os.environ, "MODEL": "new"}, check=True)
note("models", pyarrow.parquet.read_table(f"{OUT}/out")["model"].value_counts().to_pylist())'''


def programs(random):
    for name, stage in STAGES.items():
        yield f"raise_in_{name}", raising(random, stage)
    for name in ("map", "map_batches", "class"):
        visit = BREAKING_ONCE.format(row=random.randrange(1, 40), failure="os._exit(1)")
        yield f"death_in_{name}", f"{visit}{SOURCE}\nnote('rows', ds.{STAGES[name]}.take_all())"
    for name, lookup in LOOKUPS.items():
        start = f"{BLOCKLIST}def blocked():\n    return {lookup}\n{SOURCE}"
        yield f"session_{name}", f"{start}\nnote('count', ds.{random.choice(LOOKING_STAGES)}.count())"
    for name, call in CORNERS.items():
        yield name, f"{SOURCE}\nnote('result', ds.{call})"
    datasets = (f"{name!r}: ray.data.range(50, override_num_blocks=2).{it}" for name, it in CHANCES.items())
    yield "epochs_of_a_trainer", TRAINING.format(datasets=", ".join(datasets))
    for name, chance in CHANCES.items():
        yield f"epochs_of_{name}", SPLITTING.format(chance=chance)
    yield "killed_write", KILLED_WRITE


def raising(random, stage):
    error = random.choice(ERRORS)
    definition = "" if hasattr(builtins, error) else f"class {error}(Exception):\n    pass\n"
    visit = BREAKING_ONCE.format(row=random.randrange(1, 40), failure=f"raise {error}('it broke')")
    return f"{definition}{visit}{SOURCE}.{stage}\n{EFFECTS.format(end=random.choice(ENDS))}"
