"""Tables of Delta Lake, Iceberg and Lance, with the packages of their makers."""

import datetime
import json
import logging
import os
import pickle
import shutil
import struct
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest import mock
from urllib.request import Request, urlopen

import mobula
import pyarrow as pa
import pyarrow.parquet as pq
import skips
from manual import pages
from mobula import PipelineError
from mobula._data.lakes import storage

from support import REPOSITORY, TestCase


def rows(**columns):
    return mobula.from_arrow(pa.table(columns))


class AnyFormat:
    """A format adds `read` and `write` for one table, `own` for what its package reads, and `drop`."""

    def setUp(self):
        super().setUp()
        self.path = self.folder / "a table"

    def numbers(self, **options):
        return sorted(self.read(**options).to_arrow()["n"].to_pylist())

    def test_a_pipeline_keeps_the_version_at_which_it_was_made(self):
        # LK-1
        first = self.write(rows(n=[1, 2]))
        pinned = pickle.loads(pickle.dumps(self.read()))
        second = self.write(rows(n=[3]), mode="append")
        self.write(rows(n=[4]), mode="overwrite")
        self.assertEqual(pinned.to_arrow().to_pydict(), {"n": [1, 2]})
        self.assertEqual(self.numbers(**{self.VERSION: first}), [1, 2])
        self.assertEqual(self.numbers(**{self.VERSION: second}), [1, 2, 3])
        self.assertEqual(self.own().to_pydict(), {"n": [4]})
        with self.assertRaisesRegex(PipelineError, "cannot read"):
            self.read(**{self.VERSION: 99})

    def test_a_folder_is_not_continued_with_another_version_or_table(self):
        # LK-1
        version, out = self.write(rows(n=[1])), self.folder / "out"
        self.read().write_parquet(out)
        self.write(rows(n=[2]), mode="append")
        with self.assertRaisesRegex(PipelineError, f"(version|snapshot) {version}"):
            self.read().write_parquet(out)
        self.assertEqual(self.read(**{self.VERSION: version}).write_parquet(out).pieces_written, 0)
        self.drop()
        self.write(rows(n=[5]))
        with self.assertRaises(PipelineError):
            self.read().write_parquet(out)

    def test_values_return_as_they_were_written(self):
        table = pa.table(
            {
                "Text, 1": pa.array(["a", None]).dictionary_encode(),
                "byte": pa.array([255, None], pa.uint8()),
                "half": pa.array([0.5, None]).cast(pa.float16()),
                "price": [Decimal("1.25"), None],
                "bytes": pa.array([b"ab", None], pa.binary(2)),
                "day": [datetime.date(2024, 2, 29), None],
                "local": pa.array([1_000, None], pa.timestamp("ns")),
                "instant": pa.array([1, None], pa.timestamp("ms", "Asia/Tokyo")),
                "vector": pa.array([[1, 2], [3, 4]], pa.list_(pa.float32(), 2)),
                "nested": [{"tags": ["x", None], "parts": [{"n": 1}]}, {"tags": None, "parts": []}],
                "map": pa.array([[("k", "v")], None], pa.map_(pa.string(), pa.string())),
            }
        )
        self.write(mobula.from_arrow(table))
        self.assertEqual(self.own().to_pylist(), table.to_pylist())
        self.assertEqual(self.read().to_arrow().to_pylist(), table.to_pylist())
        names = ["nested", "Text, 1"]
        self.assertEqual(self.read(columns=names).to_arrow().to_pydict(), table.select(names).to_pydict())
        self.write(mobula.from_arrow(table), mode="overwrite")
        self.assertEqual(self.own().to_pylist(), table.to_pylist())
        with self.assertRaisesRegex(PipelineError, "no column `text`, only Text, 1, byte"):
            self.read(columns="text")

    def test_an_append_takes_the_types_of_the_table_or_changes_nothing(self):
        # LK-2, LK-3
        self.write(rows(n=pa.array([1], pa.int32()), x=pa.array([0.5], pa.float32())))
        for columns, message in [
            ({"n": [2] * 5_000 + [1 << 40]}, "`n` cannot be stored"),
            ({"n": ["2"]}, "`n` is string, but int32 in the table"),
            ({"x": [0.1]}, "`x` is double, but float in the table"),
            ({"y": [2]}, "no column `y`"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(PipelineError, message):
                self.write(rows(**columns), mode="overwrite", piece_rows=4_000)
        self.write(rows(n=[2]), mode="append")
        self.assertEqual(self.own().sort_by("n").to_pydict(), {"n": [1, 2], "x": [0.5, None]})

    def test_a_table_that_appears_during_the_commit_is_left_alone(self):
        # LK-2
        def tables():
            yield pa.table({"n": [1]})
            yield pa.table({"n": [2]})
            # The package may call this from its own threads, in which it cannot write.
            with ThreadPoolExecutor() as other:
                other.submit(self.write, rows(n=[3])).result()

        class Overtaken(mobula.Pipeline):
            def materialize(self):
                return mock.Mock(_tables=lambda *_: tables())

        with self.assertRaisesRegex(PipelineError, "has been created meanwhile"):
            self.write(Overtaken({}))
        self.assertEqual(self.own().to_pydict(), {"n": [3]})

    def test_a_table_without_rows_has_its_columns(self):
        self.write(rows(n=[1]).limit(0), mode="append")
        self.assertEqual(self.read().to_arrow(), pa.table({"n": pa.array([], pa.int64())}))
        self.write(rows(n=[1]), mode="overwrite")
        self.write(rows(n=[1]).limit(0), mode="overwrite")
        self.assertEqual(self.own().num_rows, 0)

    def test_mistakes_are_refused_before_the_pipeline_runs(self):
        broken = mobula.read_parquet(self.folder / "missing")
        with self.assertRaisesRegex(PipelineError, "cannot read"):
            self.read()
        self.write(rows(n=[1]))
        with self.assertRaisesRegex(PipelineError, "the table exists; set `mode`"):
            self.write(broken)
        with self.assertRaisesRegex(ValueError, "`mode` must be"):
            self.write(broken, mode="ignore")
        with self.assertRaisesRegex(TypeError, "no option `overwrite`"):
            self.write(broken, overwrite=True)
        with self.assertRaisesRegex(TypeError, "no place for bad rows"):
            self.write(broken, bad_rows_max=0.1)
        with self.assertRaisesRegex(ValueError, "each only once"):
            self.read(columns=["n", "n"])


class WithPartitions:
    def test_partitions_are_written_and_kept(self):
        self.write(rows(n=[1, 2, 3], shop=["a/b=%", None, "c"]), partition_by="shop")
        self.write(rows(n=[4], shop=["c"]), mode="append")
        self.assertEqual(len(list(self.folder.rglob("shop=c/*.parquet"))), 2)
        self.assertEqual(self.read().to_arrow().sort_by("n")["shop"].to_pylist(), ["a/b=%", None, "c", "c"])
        self.assertEqual(self.read(columns="shop").to_arrow()["shop"], self.read().to_arrow()["shop"])
        with self.assertRaisesRegex(PipelineError, r"its partitions are \['shop'\]"):
            self.write(rows(n=[5]), mode="append", partition_by="n")

    def test_what_the_format_cannot_hold_leaves_no_table(self):
        # LK-3
        for values, options, message in [
            (pa.array([1], pa.timestamp("ns")), {}, "`x` cannot be stored.*lose data"),
            (pa.array([1 << 63], pa.uint64()), {}, "`x` cannot be stored"),
            (
                pa.array([[1]], pa.list_(pa.duration("s"))),
                {},
                r"no type for the duration\[s\] in the column `x`",
            ),
            ([None], {}, "`x` has no values that show its type"),
            ([0.1], {"partition_by": "x"}, "partition by integers"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(PipelineError, message):
                self.write(rows(n=[1], x=values), **options)
        self.write(rows(n=[1]))


@skips.unless_installed("deltalake")
class Delta(AnyFormat, WithPartitions, TestCase):
    VERSION = "version"

    def read(self, **options):
        return mobula.read_delta(self.path, **options)

    def write(self, pipeline, **options):
        return pipeline.write_delta(self.path, **options)

    def own(self):
        from deltalake import DeltaTable

        return pa.table(DeltaTable(self.path).scan())

    def drop(self):
        shutil.rmtree(self.path)

    def test_bytes_are_refused_in_the_partition_of_a_table_that_exists(self):
        from deltalake import DeltaTable

        DeltaTable.create(self.path, pa.schema({"shard": pa.binary(), "n": pa.int64()}), partition_by="shard")
        with self.assertRaisesRegex(PipelineError, "would change the bytes"):
            self.write(rows(shard=[b"ab"], n=[1]), mode="append")

    def test_deletion_vectors_mapped_names_and_new_columns_are_honoured(self):
        from deltalake import write_deltalake
        from pyroaring import BitMap64

        features = {"delta.columnMapping.mode": "name", "delta.enableDeletionVectors": "true"}
        write_deltalake(self.path, pa.table({"n": range(3_000)}), configuration=features)
        log = self.path / "_delta_log"
        actions = map(json.loads, (log / f"{0:020}.json").read_text().splitlines())
        file = next(it["add"] for it in actions if "add" in it)
        # The package writes no vectors itself.
        bits = struct.pack("<I", 1681511377) + BitMap64([0, 2_000]).serialize()
        vectors = self.path / "vectors.bin"
        vectors.write_bytes(struct.pack(">BI", 1, len(bits)) + bits + struct.pack(">I", zlib.crc32(bits)))
        vector = {"storageType": "p", "pathOrInlineDv": vectors.as_uri(), "offset": 1}
        vector.update(sizeInBytes=len(bits), cardinality=2)
        commit = [
            {"remove": {"path": file["path"], "dataChange": True}},
            {"add": {**file, "deletionVector": vector}},
        ]
        (log / f"{1:020}.json").write_text("\n".join(map(json.dumps, commit)))
        write_deltalake(self.path, pa.table({"n": [3_000], "x": ["new"]}), mode="append", schema_mode="merge")
        table = self.read().to_arrow().sort_by("n")
        self.assertEqual(table["n"].to_pylist(), [n for n in range(1, 3_001) if n != 2_000])
        self.assertEqual(table["x"].to_pylist()[-2:], [None, "new"])

    def test_a_text_that_stands_for_null_is_no_partition(self):
        for shop, shown in ("", "the empty text"), ("__HIVE_DEFAULT_PARTITION__",) * 2:
            with self.assertRaisesRegex(PipelineError, f"would read {shown} .* as null"):
                self.write(rows(n=[1], shop=[shop]), partition_by="shop")

    def test_a_table_that_was_replaced_or_cleaned_is_not_read(self):
        self.write(rows(n=[1]))
        pinned = self.read()
        next(self.path.glob("*.parquet")).unlink()
        with self.assertRaisesRegex(PipelineError, "a table.*not found"):
            pinned.count()
        self.drop()
        self.write(rows(n=[2]))
        with self.assertRaisesRegex(PipelineError, "another table has taken its place"):
            pinned.count()


@skips.unless_installed("pyiceberg", "sqlalchemy")
class Iceberg(AnyFormat, WithPartitions, TestCase):
    VERSION = "snapshot_id"

    def setUp(self):
        super().setUp()
        self.catalog = new_catalog(self, str(self.path))

    def read(self, **options):
        return mobula.read_iceberg("shop.sales", catalog=self.catalog, **options)

    def write(self, pipeline, **options):
        return pipeline.write_iceberg("shop.sales", catalog=self.catalog, **options)

    def table(self):
        return self.catalog.load_table("shop.sales")

    def own(self):
        return self.table().scan().to_arrow()

    def drop(self):
        self.catalog.drop_table("shop.sales")

    def test_columns_are_matched_by_their_ids(self):
        from pyiceberg.types import LongType, StringType

        before = self.write(rows(n=pa.array([1], pa.int32()), old=["x"], parts=[[{"a": 1}]]))
        with self.table().update_schema() as update:
            update.update_column("n", LongType()).delete_column("old").rename_column("parts.element.a", "b")
        with self.table().update_schema() as update:
            update.add_column("old", StringType()).add_column(("parts", "element", "a"), LongType())
        table = mobula.read_iceberg(self.table().metadata_location).to_arrow()
        self.assertEqual(table.to_pylist(), [{"n": 1, "parts": [{"b": 1, "a": None}], "old": None}])
        self.assertEqual(table["n"].type, pa.int64())
        self.assertEqual(self.read(columns="old").to_arrow().to_pydict(), {"old": [None]})
        self.assertEqual(self.read(snapshot_id=before).to_arrow()["old"].to_pylist(), ["x"])

    def test_a_column_with_a_default_does_not_become_null(self):
        from pyiceberg.types import LongType

        with self.catalog.create_table("shop.sales", pa.schema({"n": pa.int64()})).update_schema() as update:
            update.add_column("tax", LongType(), default_value=19)
        with self.assertRaisesRegex(PipelineError, "`tax` has a default"):
            self.write(rows(n=[1]), mode="append")
        self.write(rows(n=[2], tax=[7]), mode="append")
        self.assertEqual(self.own().to_pydict(), {"n": [2], "tax": [7]})

    def test_a_null_does_not_become_an_empty_list(self):
        table = pa.table({"parts": [[{"a": 1}], None, []]})
        with self.assertRaisesRegex(PipelineError, "would store a null in `parts` as empty"):
            self.write(mobula.from_arrow(table))
        pq.write_table(table, self.folder / "a.parquet")
        self.catalog.create_table("shop.sales", table.schema).add_files([str(self.folder / "a.parquet")])
        self.assertEqual(self.read().to_arrow().to_pylist(), table.to_pylist())

    def test_deleted_positions_are_left_out_and_deleted_values_refused(self):
        from pyiceberg.manifest import DataFileContent

        self.write(rows(n=range(3_000)))
        path = next(iter(self.table().scan().plan_files())).file.file_path
        self.add_deletes(DataFileContent.POSITION_DELETES, file_path=[path, path], pos=[0, 2_000])
        self.assertEqual(self.numbers(), [n for n in range(1, 3_000) if n != 2_000])
        self.write(rows(n=[7]), mode="overwrite")
        self.assertEqual(self.numbers(), [7])
        self.add_deletes(DataFileContent.EQUALITY_DELETES, n=[7])
        with self.assertRaisesRegex(PipelineError, "equality deletes.*compact"):
            self.numbers()

    def add_deletes(self, content, **columns):
        """The package writes no such files itself."""
        from pyiceberg.manifest import DataFile, FileFormat, ManifestContent, ManifestWriterV2
        from pyiceberg.typedef import Record

        path = self.folder / f"{content.name}.parquet"
        pq.write_table(pa.table(columns), path)
        sizes = {"record_count": 2, "file_size_in_bytes": path.stat().st_size}
        file = DataFile.from_args(
            content=content, file_path=str(path), file_format=FileFormat.PARQUET, partition=Record(), **sizes
        )
        with (
            mock.patch.object(ManifestWriterV2, "content", lambda _: ManifestContent.DELETES),
            self.table().transaction() as transaction,
            transaction.update_snapshot().fast_append() as append,
        ):
            append.append_data_file(file)

    def test_many_files_are_one_snapshot_and_keep_their_order(self):
        self.write(rows(n=range(4_000), text=["x" * 4_000] * 4_000), memory="32MiB", piece_rows=500)
        self.assertGreater(len(self.table().scan().plan_files()), 1)
        self.assertEqual(len(self.table().snapshots()), 1)
        self.assertEqual(self.read(columns="n").to_arrow()["n"].to_pylist(), list(range(4_000)))


@skips.unless_installed("lance")
class Lance(AnyFormat, TestCase):
    VERSION = "version"

    def read(self, **options):
        return mobula.read_lance(self.path, **options)

    def write(self, pipeline, **options):
        return pipeline.write_lance(self.path, **options)

    def own(self):
        import lance

        return lance.dataset(self.path).to_table()

    def drop(self):
        shutil.rmtree(self.path)

    def test_deletes_new_columns_and_blobs_are_honoured(self):
        import lance

        blob = pa.field("blob", pa.large_binary(), metadata={"lance-encoding:blob": "true"})
        table = pa.table({"n": [1, 2, 3], "blob": [b"a", b"b", b"c"]}, pa.schema([("n", pa.int64()), blob]))
        dataset = lance.write_dataset(table, self.path, max_rows_per_file=2, data_storage_version="2.1")
        dataset.delete("n = 2")
        dataset.add_columns({"twice": "2 * n"})
        self.write(self.read().limit(1), mode="append")
        expected = {"n": [1, 3, 1], "blob": [b"a", b"c", b"a"], "twice": [2, 6, 2]}
        self.assertEqual(self.read().to_arrow().to_pydict(), expected)

    def test_ordered_categories_are_refused(self):
        sizes = pa.DictionaryArray.from_arrays([1, 0], ["small", "large"], ordered=True)
        with self.assertRaisesRegex(PipelineError, "no type for the dictionary.* in the column `size`"):
            self.write(rows(size=sizes))

    def test_vectors_and_tensors_keep_their_types(self):
        vectors = pa.array([[1, 2, 3, 4]], pa.list_(pa.float32(), 4))
        tensors = pa.ExtensionArray.from_storage(pa.fixed_shape_tensor(pa.float32(), [2, 2]), vectors)
        self.write(rows(vector=vectors, tensor=tensors))
        self.assertEqual(self.read().schema().types, [vectors.type, tensors.type])


@skips.unless_installed("deltalake", "pyiceberg", "sqlalchemy", "lance")
class AllFormats(TestCase):
    def test_the_guide_runs(self):
        (example,) = pages.examples(pages.read(REPOSITORY / "docs/guides/data/lakes.md"))
        done = self.run_program(example.text)
        self.assertEqual((done.returncode, done.stdout), (0, "2\n1\n"), done.stderr)

    def test_a_missing_package_is_named(self):
        with (
            mock.patch.dict("sys.modules", {"mobula._data.lakes.lance": None}),
            self.assertRaisesRegex(PipelineError, r"pip install 'mobula\[lance\]'"),
        ):
            mobula.read_lance(self.folder)

    def test_tables_are_read_on_a_running_node_and_combined(self):
        rows(n=[1, 2], a=["x", "y"]).write_delta(self.folder / "a")
        rows(n=[2, 3], b=["v", "w"]).write_lance(self.folder / "b")
        source = """
            import mobula, os
            mobula.init(cpus=1)
            os.chdir("a")
            joined = mobula.read_delta(".").join(mobula.read_lance("../b"), "n")
            print(joined.map_rows(lambda row: {"text": row["a"] + row["b"]}).to_arrow().to_pydict())
        """
        done = self.run_program(source)
        self.assertEqual(done.stdout, "{'text': ['yv']}\n", done.stderr)


@skips.unless_installed("deltalake", "pyiceberg", "sqlalchemy", "lance", "moto", "flask_cors")
class InS3(TestCase):
    """LK-4: the store and the metadata service are on loopback, and the latter gets no request."""

    def setUp(self):
        from moto.server import ThreadedMotoServer

        super().setUp()
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        store = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
        store.start()
        self.addCleanup(store.stop)
        endpoint = "http://{}:{}".format(*store.get_host_and_port())
        public = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}
        for path, body in [("lake", None), ("lake?policy", json.dumps({"Statement": [public]}).encode())]:
            urlopen(Request(f"{endpoint}/{path}", body, {"Content-Type": "text/plain"}, method="PUT")).close()
        metadata = self.start_metadata_service()
        variables = {name: it for name, it in os.environ.items() if not name.startswith("AWS_")}
        variables.update(AWS_ENDPOINT=endpoint, AWS_ALLOW_HTTP="true", AWS_REGION="us-east-1")
        variables.update(AWS_EC2_METADATA_SERVICE_ENDPOINT=metadata, AWS_METADATA_ENDPOINT=metadata)
        self.config = self.folder / "config"
        self.config.touch()
        variables.update(AWS_CONFIG_FILE=str(self.config), AWS_SHARED_CREDENTIALS_FILE=os.devnull)
        variables.update(AWS_ENDPOINT_URL_STS=endpoint)
        # With this, deltalake looks for credentials as it does without an endpoint.
        variables.update(AWS_FORCE_CREDENTIAL_LOAD="true")
        patch = mock.patch.dict(os.environ, variables, clear=True)
        patch.start()
        self.addCleanup(patch.stop)
        catalog = new_catalog(self, "s3://lake/iceberg")
        self.formats = {
            "delta": ("s3://lake/delta", {}),
            "iceberg": ("shop.sales", {"catalog": catalog}),
            "lance": ("s3://lake/lance", {}),
        }

    def start_metadata_service(self):
        asked = []

        class Handler(BaseHTTPRequestHandler):
            def log_request(self, *_):
                asked.append(self.requestline)

        server = HTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self.addCleanup(lambda: self.assertEqual(asked, []))
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def test_tables_need_a_region_and_a_key_or_no_signature(self):
        for name, (table, options) in self.formats.items():
            read, write = getattr(mobula, f"read_{name}"), getattr(rows(n=[1]), f"write_{name}")
            with self.subTest(name):
                with self.assertRaisesRegex(PipelineError, "set AWS_ACCESS_KEY_ID"):
                    write(table, **options)
                with mock.patch.dict(os.environ, AWS_ACCESS_KEY_ID="a", AWS_SECRET_ACCESS_KEY="b"):
                    with (
                        mock.patch.dict(os.environ, AWS_REGION=""),
                        self.assertRaisesRegex(PipelineError, "set AWS_REGION"),
                    ):
                        write(table, **options)
                    write(table, **options)
                    write(table, mode="append", **options)
                    self.assertEqual(read(table, **options).to_arrow().to_pydict(), {"n": [1, 1]})
                with self.assertRaisesRegex(PipelineError, "set AWS_ACCESS_KEY_ID"):
                    read(table, **options)
                with mock.patch.dict(os.environ, AWS_SKIP_SIGNATURE="true"):
                    self.assertEqual(read(table, **options).schema().names, ["n"])

    def test_a_profile_or_a_role_takes_the_place_of_the_key(self):
        (self.folder / "token").write_text("the-token")
        role = {
            "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/lake",
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(self.folder / "token"),
            "AWS_DEFAULTS_MODE": "auto",
        }
        key = "aws_access_key_id = of-the-profile\naws_secret_access_key = s"
        self.config.write_text(
            f"[profile work]\n{key}\nregion = eu-north-1\nendpoint_url = {os.environ['AWS_ENDPOINT']}\n"
            f"[profile chained]\n{key}\nrole_arn = r\nsource_profile = work\n"
            f"[profile apart]\n{key}\nservices = own\n"
        )
        with mock.patch.dict(os.environ, role):
            for name, (table, options) in self.formats.items():
                getattr(rows(n=[1]), f"write_{name}")(f"{table}_of_role", **options)
            endpoint = os.environ.pop("AWS_ENDPOINT")
            os.environ.update(AWS_PROFILE="work", AWS_REGION="")
            found = storage.S3.from_variables().with_credentials()
            self.assertEqual(found, ("of-the-profile", "s", "", False, "eu-north-1", endpoint))
            for profile, message in ("chained", "export-credentials"), ("apart", "set AWS_ENDPOINT"):
                os.environ["AWS_PROFILE"] = profile
                self.assertRaisesRegex(ValueError, message, storage.options, "s3://lake/delta")

    def test_other_stores_are_refused(self):
        for read in (mobula.read_delta, mobula.read_iceberg, mobula.read_lance):
            with self.assertRaisesRegex(PipelineError, "`other://` is not supported"):
                read("other://lake/v1.metadata.json")


def new_catalog(test, warehouse):
    from pyiceberg.catalog.sql import SqlCatalog

    catalog = SqlCatalog("test", uri=f"sqlite:///{test.folder}/catalog.db", warehouse=warehouse)
    test.addCleanup(catalog.close)
    catalog.create_namespace("shop")
    return catalog
