"""Looking at pipelines, taking their rows, and stages that take one row at a time."""

import asyncio
import datetime as dt
import decimal
import json
import sys
import unittest
import warnings
from types import SimpleNamespace
from unittest.mock import patch

import mobula
import skips

from support import TestCase

if reason := skips.lacking(["pyarrow", "pandas"]):
    raise unittest.SkipTest(reason)

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from mobula._data.tables import as_column


def numbers(count):
    return mobula.from_items({"id": n} for n in range(count))


class Reading(TestCase):
    def test_a_file_can_be_looked_at_with_its_options(self):
        (self.folder / "a.csv").write_bytes("007|<b>ж|x\n8|-|y\n".encode("cp1251"))
        options = dict(header=False, names=["id", "name", "rest"], encoding="cp1251", missing="-", quote=None)
        rows = mobula.read_csv(
            self.folder, separator="|", types={"id": "int32"}, columns=["name", "id"], **options
        )
        self.assertEqual(rows.schema(), pa.schema({"name": pa.string(), "id": pa.int32()}))
        self.assertEqual(rows.count(), 2)
        head = rows.head()
        self.assertEqual(head.to_pylist(), [{"name": "<b>ж", "id": 7}, {"name": None, "id": 8}])
        self.assertEqual(repr(head).splitlines()[2].split(), ["<b>ж", "7"])
        self.assertIn("<td>&lt;b&gt;ж</td>", head._repr_html_())
        with self.assertRaisesRegex(TypeError, "no option `overwrite`"):
            rows.head(overwrite=True)

    def test_a_data_frame_comes_back_as_it_was(self):
        columns = {
            "n": pd.array([2**60 + 1, None], "Int64"),
            "kind": pd.Categorical(["a", "b"], ordered=True),
        }
        frame = pd.DataFrame(columns, pd.Index(["x", "y"], name="key"))
        pd.testing.assert_frame_equal(mobula.from_pandas(frame).to_pandas(), frame)
        total = mobula.sql("select count(n) as n from t", t=mobula.from_pandas(frame).limit(1))
        self.assertEqual(total.head().to_pylist(), [{"n": 1}])

    def test_a_data_frame_is_read_as_it_was_at_the_handover(self):
        frame, array = pd.DataFrame({"v": [1]}), np.ones(1, int)
        sources = mobula.from_pandas(frame), mobula.from_arrow(frame), mobula.from_arrow({"v": array})
        frame.loc[0, "v"] = array[0] = 9
        self.assertEqual([it.to_arrow().to_pylist() for it in sources], [[{"v": 1}]] * 3)

    def test_training_continues_from_a_batch(self):
        images = numbers(50).map_rows(lambda row: {**row, "image": np.full((2, 3), row["id"], "float32")})
        mine = images.shuffle(seed=1).shard(1, 2)
        batches = list(mine.iter_batches(10))
        self.assertEqual([batch["image"].shape for batch in batches], [(10, 2, 3), (10, 2, 3), (5, 2, 3)])
        self.assertEqual(batches[0]["image"][:, 0, 0].tolist(), batches[0]["id"].tolist())
        rest = mine.iter_batches(10, start=1, format="pandas")
        self.assertEqual([it["id"].tolist() for it in rest], [it["id"].tolist() for it in batches[1:]])

    def test_a_loop_that_ends_early_stops_the_pipeline(self):
        source = """
            import os, mobula, pyarrow as pa
            batches = mobula.from_arrow(pa.table({"id": range(1_000_000)})).iter_batches(10)
            print(next(batches)["id"][-1])
            batches.close()
            try:
                os.wait()
            except ChildProcessError:
                print("no child")
        """
        self.assertEqual(self.run_program(source).stdout, "9\nno child\n")

    def test_a_bad_row_raises_with_its_traceback_unless_it_may_be_skipped(self):
        def invert(row):
            return {"inverse": 1 / (row["id"] - 2)}

        with self.assertRaises(mobula.PipelineError) as raised:
            numbers(4).map_rows(invert).head()
        self.assertRegex(str(raised.exception), r'(?s):3: stage 1 \(invert\).*Traceback.*return \{"inverse"')
        with warnings.catch_warnings(record=True) as seen:
            warnings.simplefilter("always")
            self.assertEqual(len(numbers(4).map_rows(invert).to_arrow(bad_rows_max=0.5)), 3)
        said = [it for it in seen if it.category is mobula.PipelineWarning]
        self.assertEqual(
            [(it.filename, "ZeroDivisionError" in str(it.message)) for it in said], [(__file__, True)]
        )

    @skips.unless_installed("polars", "duckdb")
    def test_polars_and_duckdb_read_a_pipeline(self):
        import duckdb
        import polars

        late = numbers(3000).map_rows(lambda row: {"n": 0.5 if row["id"] == 2999 else 1})
        self.assertEqual(polars.DataFrame(late)["n"].sum(), 2999.5)
        plain = mobula.from_arrow(polars.DataFrame({"word": ["a", "b"]}))
        self.assertEqual(duckdb.from_arrow(plain).aggregate("max(word)").fetchall(), [("b",)])

    def test_a_notebook_gets_a_progress_bar(self):
        shown = []
        handle = SimpleNamespace(update=lambda content, raw: shown.append(content["text/html"]))
        modules = {
            "IPython": SimpleNamespace(get_ipython=lambda: SimpleNamespace(kernel=1)),
            "IPython.display": SimpleNamespace(display=lambda *_, **__: handle),
        }
        rows = numbers(7)
        with patch.dict(sys.modules, modules):
            self.assertEqual(rows.write_csv(self.folder / "out").rows, 7)
        self.assertIn('value="7" max="7"', shown[-2])


class Rows(TestCase):
    def test_rows_are_filtered_multiplied_and_changed_and_keep_their_types(self):
        def words(row):
            for word in row["text"].split():
                yield {**row, "text": word}

        table = pa.table({"n": pa.array([1, 2], pa.int8()), "text": ["a b", ""], "tags": [["x"], []]})
        rows = mobula.from_arrow(table).filter(lambda row: row["text"]).flat_map(words)
        found = rows.map_rows(lambda row: row["tags"].append("y") or row).to_arrow()
        self.assertEqual(found["n"].type, pa.int8())
        self.assertEqual(found.to_pylist(), [{"n": 1, "text": it, "tags": ["x", "y"]} for it in "ab"])

    def test_a_row_is_taken_as_it_is_when_it_is_yielded_or_returned(self):
        buffer, tried = np.zeros(2, "float32"), set()

        def items():
            item = {"tags": []}
            for item["id"] in range(2):
                yield item

        def split(row):
            for tag in "ab":
                row["tags"].append(tag)
                yield row
            if row["id"] == 1 and not tried:
                tried.add(1)
                raise ConnectionError("a retry begins with the row as it was")

        async def embed(row):
            row["deep"] = {"vectors": [buffer]}
            for row["copy"] in range(2):
                buffer[:] = 10 * row["id"] + row["copy"]
                yield row

        found = mobula.from_items(items()).flat_map(split, retries=1).flat_map(embed).to_arrow()
        expected = [
            {"tags": tags, "id": n, "deep": {"vectors": [[10 * n + copy] * 2]}, "copy": copy}
            for n in range(2)
            for tags in (["a"], ["a", "b"])
            for copy in range(2)
        ]
        self.assertEqual(found.to_pylist(), expected)

    def test_a_value_that_its_stated_type_would_change_makes_a_bad_row(self):
        values = [[1, 2.0], [0.9, 2.5], "12", np.array([3.0])]
        rows = numbers(4).map_rows(lambda row: {"n": values[row["id"]]}, schema={"n": pa.list_(pa.int64())})
        self.assertEqual(rows.write_parquet(self.folder / "out", bad_rows_max=0.6).bad_rows, 2)
        self.assertEqual(pq.read_table(self.folder / "out")["n"].to_pylist(), [[1, 2], [3]])

    def test_a_stated_type_has_the_same_rules_at_any_depth(self):
        day, noon = dt.date(2020, 1, 2), dt.datetime(2020, 1, 2, 12)
        point, fine = pa.struct({"x": pa.int8()}), pd.Timestamp("2020-01-02 00:00:00.000000001")
        # Each type has values that fit, what they become, and values that do not fit.
        cases = [
            (pa.int8(), [1, 2.0, "7", True, np.int64(3)], [1, 2, 7, 1, 3], [0.9, 300, "1.5"]),
            (pa.uint64(), [2**63], [2**63], [-1]),
            (pa.bool_(), [True, 0], [True, False], [2, 0.5]),
            (pa.float32(), [0.1, 1, np.inf], [float(np.float32(0.1)), 1, np.inf], [1e300, 2**24 + 1]),
            (pa.decimal128(5, 2), [19.99, 2], [decimal.Decimal("19.99"), 2], [0.125]),
            (pa.date32(), [day, dt.datetime(2020, 1, 2)], [day, day], [noon, 0.5]),
            (pa.timestamp("s"), [day, noon], [dt.datetime(2020, 1, 2), noon], [noon.replace(microsecond=1)]),
            (pa.timestamp("ns"), [fine], [fine], []),
            (pa.dictionary(pa.int8(), pa.string()), ["a", "b"], ["a", "b"], [["a"]]),
            (pa.list_(pa.string()), [("cat",), []], [["cat"], []], ["cat", b"cat", {"cat": 1}]),
            (pa.list_(pa.int64(), 2), [np.ones(2), [1, 2]], [[1, 1], [1, 2]], [np.array([0.9, 2]), [1]]),
            (point, [{"x": 1, "y": None}, (2,), {}], [{"x": 1}, {"x": 2}, {"x": None}], [{"x": 1, "y": 2}]),
            (pa.map_(pa.string(), pa.int8()), [{"a": 1}, [("b", 2)]], [[("a", 1)], [("b", 2)]], [{"a": 0.5}]),
        ]
        depths = [
            (lambda kind: kind, lambda it: it),
            (lambda kind: pa.list_(pa.struct({"in": kind})), lambda it: [{"in": it}]),
        ]
        for kind, fitting, stored, unfitting in cases:
            for typed, wrapped in depths:
                with self.subTest(kind=str(typed(kind))):
                    column = as_column("c", [None, *map(wrapped, fitting)], typed(kind))
                    self.assertEqual(column.type, typed(kind))
                    self.assertEqual(column.to_pylist(), [None, *map(wrapped, stored)])
                    for value in unfitting:
                        for form in list, pa.array:
                            with self.assertRaisesRegex(TypeError, "`c` cannot be stored", msg=repr(value)):
                                as_column("c", form([wrapped(value)]), typed(kind))

    def test_asynchronous_calls_overlap_within_their_limit_and_bad_rows_get_a_second_try(self):
        running, tries, down = [], [], self.folder / "down"

        async def ask(row):
            tries.append(row["id"])
            if (row["id"] == 20 and tries.count(20) == 1) or (row["id"] == 30 and down.exists()):
                raise ConnectionError("no answer")
            running.append(row)
            await asyncio.sleep(0)
            return {
                "id": row["id"],
                "running": len(running),
                "left": running.remove(row),
                "tries": len(tries),
            }

        job = numbers(40).map_rows(ask, concurrency=4, retries=1, version="1")
        down.touch()
        self.assertEqual(job.write_parquet(self.folder / "out", bad_rows_max=0.5).bad_rows, 1)
        (bad,) = [json.loads(file.read_text()) for file in self.folder.glob("out/bad/*")]
        self.assertIn('raise ConnectionError("no answer")', bad["traceback"])
        down.unlink()
        self.assertEqual(job.write_parquet(self.folder / "out", retry_bad=True).bad_rows, 0)
        found = pq.read_table(self.folder / "out").to_pydict()
        self.assertEqual((found["id"][-1], found["tries"][-1], len(found["id"])), (30, 1, 40))
        self.assertEqual(max(found["running"]), 4)

    def test_types_that_show_late_widen_all_parts(self):
        def surprise(table):
            ids = table["id"].to_pylist()
            width = 2 if ids[-1] < 150 else 3

            def column(early, late):
                return [early if n < 150 else late for n in ids]

            return {
                "error": column(None, "late"),
                "items": column([], [1]),
                "score": column(0, 0.75),
                "object": column({"a": 1}, {"b": "x", "a": 2}),
                "empty": column({}, {"c": 1}),
                "price": column(decimal.Decimal("1.5"), decimal.Decimal("100.25")),
                "kind": pd.Categorical([f"kind {n}" for n in ids]),
                "tokens": np.ones((len(ids), width), "int64"),
                "states": np.ones((len(ids), width, 2), "float32"),
                "stated": column(1, 2),
                **({"extra": ids} if width == 3 else {}),
            }

        rows = numbers(200).map(surprise, rows=25, schema={"stated": "float32"})
        rows.write_parquet(self.folder / "out", piece_rows=50, memory="32MiB")
        for table in [pq.read_table(self.folder / "out"), rows.to_arrow(piece_rows=50)]:
            first, last = (table.slice(at, 1).to_pylist()[0] for at in (0, 199))
            self.assertEqual(first["object"], {"a": 1, "b": None})
            self.assertEqual((first["tokens"], first["states"], first["extra"]), ([1, 1], [[1, 1]] * 2, None))
            self.assertEqual((last["error"], last["items"], last["score"]), ("late", [1], 0.75))
            self.assertEqual((last["price"], last["kind"]), (decimal.Decimal("100.25"), "kind 199"))
            self.assertEqual((last["empty"], table["stated"].type), ({"c": 1}, pa.float32()))

    def test_a_deep_row_of_json_passes_a_stage(self):
        (self.folder / "a.jsonl").write_text('{"a": null}\n{"a": ' + "[" * 90 + "1" + "]" * 90 + "}")
        self.assertEqual(mobula.read_json_lines(self.folder).map(lambda it: it).count(), 2)


@skips.unless_installed("av")
class Media(TestCase):
    def test_sound_becomes_one_channel_at_the_stated_rate(self):
        import wave

        with wave.open(str(self.folder / "a.WAV"), "wb") as file:
            file.setparams((2, 2, 44_100, 0, "NONE", ""))
            file.writeframes(np.tile(np.array([16_384, 0], "<i2"), 44_100).tobytes())
        plain = (self.folder / "a.WAV").read_bytes()
        title = b"LIST\x12\0\0\0INFOINAM\x06\0\0\0" + "Grüße\0".encode("latin-1")
        (self.folder / "a.WAV").write_bytes(plain[:36] + title + plain[36:])
        (self.folder / "b.mp3").write_text("#EXTM3U\n#EXTINF:1,\na.WAV\n")
        clips = mobula.read_audio(self.folder, rate=8_000)
        self.assertEqual(clips.count(), 2)
        self.assertEqual(clips.write_parquet(self.folder / "out", bad_rows_max=0.5).bad_rows, 1)
        (samples,) = pq.read_table(self.folder / "out")["samples"].to_pylist()
        self.assertEqual((len(samples), round(samples[4_000], 3)), (8_000, 0.25))

    def test_video_becomes_the_frames_that_show_at_each_interval(self):
        import av

        with av.open(self.folder / "a.mkv", "w") as file:
            stream = file.add_stream("ffv1", rate=10, width=32, height=16, pix_fmt="gray")
            for number in range(10):
                file.mux(
                    stream.encode(av.VideoFrame.from_ndarray(np.full((16, 32), 20 * number, "uint8"), "gray"))
                )
            file.mux(stream.encode())
        (batch,) = mobula.read_video(self.folder, every=0.25, size=(8, 4)).iter_batches()
        self.assertEqual(
            (batch["seconds"].tolist(), batch["pixels"].shape), ([0, 0.25, 0.5, 0.75], (4, 4, 8, 3))
        )
        self.assertEqual([round(it / 20) for it in batch["pixels"][:, 0, 0, 0]], [0, 2, 5, 7])
