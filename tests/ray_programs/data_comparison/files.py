"""Generates programs that read and write files. Ray runs `WRITING` first, and both sides read its files."""

WRITING = r"""
import gzip, shutil
import pyarrow.parquet
from PIL import Image

def put(name, content):
    Path(FILES, name).parent.mkdir(parents=True, exist_ok=True)
    Path(FILES, name).write_bytes(content if isinstance(content, bytes) else content.encode())

put("guess.csv", 'day,account,opens,amount\n02/13/2024,00417,09:30,"1,250.50"\n02/14/2024,10522,10:00,7\n')
put("kinds.csv", "z,flag,day,at,gap,text\n1,true,2024-02-13,2024-02-13 09:30:00,,NA\n2,False,,,1.5,\n")
put("semicolons.csv", "b;a\n1,5;x\n2,5;y\n")
put("packed.csv.gz", gzip.compress(b"b,a\n1,x\n"))
put("endings/a.csv", "n\n1\n")
put("endings/b.txt", "n\n2\n")
put("order.jsonl", '{"z": 1, "m": 2, "a": 3}\n{"z": 4, "m": 5, "a": 6}\n')
put("nested.json", '{"u": {"z": 1, "a": [1, 2.5]}, "at": "2024-02-13"}\n{"u": {"z": 2}, "late": true}\n')
put("mixed.json", '{"u": {"v": 2}}\n{"u": {"v": "x"}}\n')
put("array.json", '[{"z": 1, "a": "x"},\n {"z": 2, "a": null}]')
put("lines.txt", "one\n\n  \ntwo\r\nthrée")
put("blobs/a.bin", b"\0\xff")
put("blobs/deep/b.dat", b"")
for store in ("0042", "1042"):
    put(f"csv_stores/year=2024/store={store}/a.csv", f"amount\n{int(store)}\n")
    put(f"json_stores/store={store}/a.json", '{"amount": 5}\n')
    put(f"plain_stores/2024/{store}/a.csv", "amount\n5\n")
for number, mode in enumerate(("RGB", "L")):
    Path(FILES, "images").mkdir(exist_ok=True)
    pixels = np.arange(3 * 4 * (number + 2), dtype="uint8").reshape(4, -1, 3) * 5
    Image.fromarray(pixels).convert(mode).save(f"{FILES}/images/{number}.png")

sales = pa.table({"store": ["1042", "2077", "1042"], "n": [5, None, 7], "tags": [["a"], [], None]})
pyarrow.parquet.write_to_dataset(sales, f"{FILES}/stores", ["store"], basename_template="{i}.parquet")
kinds = {
    "small": pa.array([1, 2], "int8"),
    "at": pa.array([1, 10**18], pa.timestamp("ns", "UTC")),
    "kind": pa.array(["a", "b"]).dictionary_encode(),
    "map": pa.array([[("k", 1)], []], pa.map_(pa.string(), pa.int64())),
    "pair": pa.array([[1, 2], [3, 4]], pa.list_(pa.float32(), 2)),
}
pyarrow.parquet.write_table(pa.table(kinds), f"{FILES}/kinds.parquet")
pd.DataFrame({"z": [1.5, None], "a": ["x", None]}, index=[7, 9]).to_parquet(f"{FILES}/frame.parquet")

def written(name, column):
    shutil.rmtree(f"{FILES}/{name}", ignore_errors=True)
    rows = [{"id": number, "v": value} for number, value in enumerate(column)]
    return ray.data.from_items(rows, override_num_blocks=1), f"{FILES}/{name}"

for name, column in {
    "ray_matrices": np.arange(12, dtype="float32").reshape(2, 2, 3),
    "ray_vectors": np.arange(6).reshape(2, 3),
    "ray_ragged": [np.ones((1, 2), "uint8"), np.ones((2, 3), "uint8")],
    "ray_objects": [fractions.Fraction(1, 2), fractions.Fraction(1, 3)],
}.items():
    ds, folder = written(name, column)
    ds.write_parquet(folder)
for form in ("csv", "json"):
    ds, folder = written(f"ray_{form}", [datetime.datetime(2024, 2, day, 9, 30) for day in (1, 13)])
    getattr(ds, f"write_{form}")(folder)
ds, folder = written("ray_stores", [10, 20])
ds.write_parquet(folder, partition_cols=["v"])
"""
# Each is a format, the name of a file or a folder, and options.
READS = [
    *(
        ("csv", it, "")
        for it in ("guess.csv", "kinds.csv", "packed.csv.gz", "endings", "csv_stores", "ray_csv")
    ),
    ("csv", "semicolons.csv", "parse_options=pyarrow.csv.ParseOptions(delimiter=';')"),
    ("csv", "guess.csv", "convert_options=pyarrow.csv.ConvertOptions(column_types={'account': 'string'})"),
    ("csv", "kinds.csv", "read_options=pyarrow.csv.ReadOptions(autogenerate_column_names=True)"),
    ("csv", "endings", "file_extensions=['csv'], include_paths=True"),
    ("csv", "csv_stores", "partitioning=None"),
    ("csv", "csv_stores", "partitioning=Partitioning('hive', field_types={'year': int})"),
    ("csv", "csv_stores", "partition_filter=PathPartitionFilter.of(lambda it: it['store'] == '0042')"),
    ("csv", "plain_stores", "partitioning=Partitioning('dir', f'{FILES}/plain_stores', ['year', 'store'])"),
    ("csv", "guess.csv", "filesystem=pyarrow.fs.LocalFileSystem()"),
    ("csv", "endings", "shuffle='files'"),
    *(("json", it, "") for it in ("order.jsonl", "nested.json", "mixed.json", "array.json", "json_stores")),
    ("json", "ray_json", ""),
    ("json", "order.jsonl", "lines=True"),
    *(("parquet", it, "") for it in ("stores", "stores/store=1042", "kinds.parquet", "frame.parquet")),
    *(("parquet", f"ray_{it}", "") for it in ("matrices", "vectors", "ragged", "objects", "stores")),
    ("parquet", "stores", "columns=['store', 'n']"),
    ("parquet", "kinds.parquet", "columns=['pair', 'small'], include_paths=True"),
    ("text", "lines.txt", ""),
    ("text", "lines.txt", "drop_empty_lines=False, encoding='latin-1'"),
    ("text", "csv_stores", "include_paths=True"),
    ("binary_files", "blobs", "include_paths=True"),
    ("binary_files", "packed.csv.gz", ""),
    ("images", "images", ""),
    ("images", "images", "size=(3, 5), mode='RGB', include_paths=True"),
    *((it, "absent", "") for it in ("csv", "parquet")),
    ("parquet", "guess.csv", ""),
]
IMPORTS = {
    "pyarrow.csv": "import pyarrow.csv",
    "pyarrow.fs": "import pyarrow.fs",
    "Partitioning(": "from ray.data.datasource.partitioning import Partitioning",
    "PathPartitionFilter": "from ray.data.datasource import PathPartitionFilter",
}
# Ray lists the files of a folder in no particular order.
LOOKS = [
    "note('columns', ds.columns())",
    "note('count', ds.count())",
    "note('types', {name: str(it.dtype) for name, it in ds.take_batch().items()})",
]
FRAME = """frame = pd.DataFrame({"z": [1, 2, 2], "price": [0.1, None, 1e20], "text": ['a,"b"', None, "é/"]})
frame["at"] = pd.to_datetime(["2024-02-13 09:30"] * 3)
ds = ray.data.from_arrow(pa.Table.from_pandas(frame).replace_schema_metadata())"""
TEXTS = "note('files', [it.read_text() for it in Path(OUT).glob('[!._]*')], ordered=False)"
TABLES = """import pyarrow.parquet
for number, file in enumerate(sorted(Path(OUT).rglob('*.parquet'))):
    note(f'folder {number}', str(file.parent.relative_to(OUT)))
    note(f'table {number}', pyarrow.parquet.ParquetFile(file).read())"""
COUNT = "note('count', ray.data.read_parquet(OUT).count())"
WRITES = {
    "csv": f"ds.write_csv(OUT)\n{TEXTS}",
    "json": f"ds.write_json(OUT)\n{TEXTS}",
    "parquet": f"ds.write_parquet(OUT)\n{TABLES}",
    "partitions": f"ds.write_parquet(OUT, partition_cols=['z'])\n{TABLES}",
    "tensors": "ray.data.range_tensor(2, shape=(2, 3), override_num_blocks=1).write_parquet(OUT)\n"
    "note('batch', ray.data.read_parquet(OUT).take_batch())",
    **{
        mode: f"ds.write_parquet(OUT)\nds.limit(1).write_parquet(OUT, mode={mode!r})\n{COUNT}"
        for mode in ("append", "overwrite", "ignore", "error")
    },
}


def programs(random):
    for number, (form, name, options) in enumerate(READS):
        lines = [line for needle, line in IMPORTS.items() if needle in options]
        lines.append(f"ds = ray.data.read_{form}(f'{{FILES}}/{name}'{options and ', '}{options})")
        lines += ["note('rows', ds.take_all(), ordered=False)", random.choice(LOOKS)]
        yield f"read_{form}_{number}", "\n".join(lines)
    for name, write in WRITES.items():
        yield f"write_{name}", f"{FRAME}\n{write}"
