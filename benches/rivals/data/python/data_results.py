"""Compares the output of a side with that of the first side: data_results.py OUTPUT DIGEST."""

import sys
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.compute as pc
import pyarrow.parquet as pq

COSINE_MIN = 0.9999
# Decoders and filters for resizing differ a little.
MEAN_DIFFERENCE_MAX = 0.02


def digest(bench: str, files: list[Path]) -> Any:
    if bench == "embeddings":
        return np.stack(pq.read_table(files)["embedding"].to_numpy())
    if bench == "head":
        return np.zeros(1)
    if bench == "iter_batches":
        return np.sort(pq.read_table(files)["mean"].to_numpy())
    if bench in ("csv", "csv_one_file", "json_lines"):
        rows = pq.read_table(files).sort_by("id")
        numbers = [rows["user"], rows["amount"], rows["day"].cast("date32").cast("int32")]
        lengths = [pc.utf8_length(rows[name]) for name in ("place", "note")]
        return np.stack([column.to_numpy() for column in numbers + lengths])
    if bench == "images":
        means = [
            (
                Path(path.as_py()).name,
                np.frombuffer(tensor.as_buffer(), "f4").reshape(6, -1).mean(axis=1).tolist(),
            )
            for file in files
            for batch in pq.ParquetFile(file).iter_batches(16)
            for path, tensor in zip(batch["path"], batch["tensor"])
        ]
        return np.array([mean for _, mean in sorted(means)])
    columns = (pq.ParquetFile(file).read(["cents"])["cents"].to_numpy() for file in files)
    return np.sum([(len(cents), cents.sum()) for cents in columns], axis=0)


def agree(bench: str, first: Any, other: Any) -> bool:
    if first.shape != other.shape:
        return False
    if bench == "embeddings":
        cosine = float((first * other).sum(axis=1).min())
        print(f"the least cosine to the first side is {cosine:.7f}", file=sys.stderr)
        return cosine >= COSINE_MIN
    return bool(abs(first - other).max() <= MEAN_DIFFERENCE_MAX)


def main(output: Path, stored: Path) -> None:
    found = digest(stored.stem, sorted(output.glob("*.parquet")))
    if not stored.exists():
        np.save(stored, found)
    elif not agree(stored.stem, np.load(stored), found):
        sys.exit(f"the results differ:\n{np.load(stored)}\n{found}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]).with_suffix(".npy"))
