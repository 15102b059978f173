"""CSV files whose separator is followed by a space."""

import mobula
from mobula import streams
from test_streams import StreamCase


class Spaces(StreamCase):
    def setUp(self):
        super().setUp()
        self.file = self.folder / "shops.csv"
        self.file.write_text('time, shop, town\n1, bakery, "Rome"\n')

    def test_a_stream_warns_of_the_spaces_unless_it_trims_them(self):
        shops = streams.csv(self.file)
        self.assertEqual(self.results(shops.time("time"))[0]["shop"], " bakery")
        self.assertRegex("\n".join(self.status.warnings), "keeps the space .* `shop`; set `trim`")
        found = self.results(shops.option("trim", True).time("time"), "trimmed")
        self.assertEqual((found, self.status.warnings), ([{"time": 1, "shop": "bakery", "town": "Rome"}], []))

    def test_the_table_of_a_lookup_does_the_same(self):
        sales, shops = self.source([{"shop": "bakery"}]), streams.csv(self.file)
        self.assertIsNone(self.results(sales.lookup(shops, on="shop"))[0]["town"])
        self.assertRegex("\n".join(self.status.warnings), "set `trim`")
        found = self.results(sales.lookup(shops.option("trim", True), on="shop"), "trimmed")
        self.assertEqual((found[0]["town"], self.status.warnings), ("Rome", []))

    def test_a_pipeline_has_a_note_unless_trim_is_stated(self):
        for trim, shop, notes in (None, " bakery", 1), (False, " bakery", 0), (True, "bakery", 0):
            shops = mobula.read_csv(self.file, trim=trim)
            self.assertEqual(shops.to_arrow()["shop"].to_pylist(), [shop])
            self.assertEqual(len(shops.write_parquet(self.folder / str(trim)).notes), notes)
        self.assertRaisesRegex(TypeError, "True or False", mobula.read_csv, self.file, trim="yes")
