"""Generates programs that send each kind of value into a dataset, through a stage, and out again."""

COLUMNS = {
    "integers_with_null": "[1, None, 2**53 + 1]",
    "floats_with_nan": "[1.5, float('nan'), None]",
    "booleans_with_null": "[True, None, False]",
    "texts": "['é', '', None]",
    "bytes": "[b'a\\0', b'', b'\\xff']",
    "nulls": "[None, None, None]",
    "integers_and_floats": "[1, 2.5, 3]",
    "small_numbers": "list(np.array([1, 2, 3], 'uint8'))",
    "dates": "[datetime.date(2024, 2, day) for day in (1, 2, 29)]",
    "times": "[datetime.datetime(2024, 2, 1, 9, 30, 0, micro) for micro in (0, 1, 500)]",
    "zoned_times": "[datetime.datetime(2024, 2, day, tzinfo=datetime.timezone.utc) for day in (1, 2, 3)]",
    "durations": "[datetime.timedelta(seconds=it) for it in (1, 2.5, 90000)]",
    "decimals": "[decimal.Decimal(it) for it in ('1.10', '2.25', '30.00')]",
    "lists": "[[1, 2], [3, 4], [5, 6]]",
    "ragged_lists": "[[1], [], [2, 3]]",
    "lists_of_texts": "[['a'], ['b', 'c'], None]",
    "dicts": "[{'z': 1, 'a': 'x'}, {'z': 2, 'a': None}, {'z': 3, 'a': 'y'}]",
    "empty_dicts": "[{}, {}, {}]",
    "vectors": "list(np.arange(6, dtype='float32').reshape(3, 2))",
    "matrices": "list(np.arange(18, dtype='uint8').reshape(3, 2, 3))",
    "ragged_matrices": "[np.ones((rows, 2)) for rows in (1, 2, 3)]",
    "lists_of_matrices": "[[np.ones((2, 2)), np.zeros((2, 2))]] * 3",
    "objects": "[fractions.Fraction(1, it) for it in (2, 3, 4)]",
    "mixed_kinds": "[1, 'two', 3.0]",
}
WAYS_IN = [
    "ray.data.from_items([{'v': it} for it in values], override_num_blocks=1)",
    "ray.data.from_pandas(pd.DataFrame({'v': values}))",
    "ray.data.range(3, override_num_blocks=1).map(lambda row: {'v': values[row['id']]})",
    "ray.data.range(3, override_num_blocks=1).map_batches(lambda batch: {'v': values})",
]
STAGES = [
    "",
    ".map(lambda row: {**row, 'seen': type(row['v']).__name__})",
    ".map_batches(lambda batch: {**batch, 'seen': [str(batch['v'].dtype)] * 3})",
    ".map_batches(lambda frame: frame, batch_format='pandas')",
    ".filter(lambda row: True)",
]
WAYS_OUT = [
    "note('rows', ds.take_all())",
    "note('rows', ds.take_all())",
    "note('batch', ds.take_batch())",
    "note('frame', ds.to_pandas())",
]


def programs(random):
    for name, values in COLUMNS.items():
        for number, way_in in enumerate(random.sample(WAYS_IN, 2)):
            lines = [f"values = {values}", f"ds = {way_in}{random.choice(STAGES)}", random.choice(WAYS_OUT)]
            yield f"{name}_{number}", "\n".join(lines)
