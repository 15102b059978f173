"""Generates chains: a source, up to four steps, and a way to consume the result.

A chain observes only what Ray promises. Batches are cut within blocks, so a function depends on its batch
only while the dataset is one block. The order of rows is compared only while no step has mixed them.
"""

from dataclasses import dataclass, field

# Every chain keeps the columns `id`, which is unique, `shop` and `price`.
ROWS = 'rows = [{{"id": i, "shop": "cab"[i * i % 5 % 3], "price": i * 37 % 101 / 4}} for i in range({count})]'
ONE_BLOCK_SOURCES = [
    "ray.data.from_pandas(pd.DataFrame(rows))",
    "ray.data.from_arrow(pa.Table.from_pylist(rows))",
    "ray.data.from_items(rows, override_num_blocks=1)",
    "ray.data.range(len(rows), override_num_blocks=1).map(lambda row: rows[row['id']])",
]
OTHER_SOURCES = [
    "ray.data.from_items(rows, override_num_blocks=3)",
    "ray.data.from_pandas([pd.DataFrame(rows[:5]), pd.DataFrame(rows[5:])])",
    "ray.data.from_arrow([pa.Table.from_pylist(rows[:2]), pa.Table.from_pylist(rows[2:])])",
    "ray.data.range(len(rows)).map(lambda row: rows[row['id']])",
]
# In these texts, NEW is the name of a new column, SIZE is a batch size, and FEW is a number from 2 to 5.
ROW_STEPS = [
    "map(lambda row: {**row, 'NEW': row['price'] * FEW})",
    "map(lambda row: {'NEW': type(row['id']).__name__ + type(row['shop']).__name__, **row})",
    "map(lambda row, a, b: {**row, 'NEW': row['id'] % a == b}, fn_args=[FEW], fn_kwargs={'b': 1})",
    "map(lambda row: {**row, 'NEW': None if row['id'] % FEW == 1 else row['id']})",
    "map(lambda row: {**row, 'NEW': os.environ.get('SCORE_LIMIT', 'unset')})",
    "filter(lambda row: row['id'] % FEW != 1)",
    "flat_map(lambda row: [{**row, 'id': row['id'] * 2 + i} for i in range((row['id'] + 1) % 3)])",
    "map_batches(lambda b: {**b, 'NEW': b['price'].astype('float32')}, batch_size=SIZE)",
    "map_batches(lambda b: {**b, 'NEW': np.full(len(b['id']), len(b['id']) <= SIZE)}, batch_size=SIZE)",
    "map_batches(lambda b: {**b, 'NEW': [str(b['shop'].dtype)] * len(b['id'])})",
    "map_batches(lambda b: {**b, 'NEW': np.outer(b['id'], [1, 2])}, batch_size=SIZE)",
    "map_batches(lambda f: f.assign(NEW=f['shop'].str.upper()), batch_format='pandas')",
    "map_batches(lambda f: f[f['id'] // FEW != 1], batch_format='pandas', batch_size=SIZE)",
    "map_batches(lambda t: t.append_column('NEW', t['id'].cast('int32')), batch_format='pyarrow')",
    "add_column('NEW', lambda f: f['price'] > FEW)",
    "add_column('NEW', lambda b: b['id'] // FEW, batch_format='numpy')",
    "select_columns(['price', 'id', 'shop'])",
    "map(lambda row: {'old': 1, **row}).rename_columns({'old': 'NEW'})",
    "map(lambda row: {**row, 'NEW': 1}).drop_columns(['NEW'])",
    "limit(FEW * 9)",
    "materialize()",
]
BATCH_STEPS = [
    "map_batches(lambda b: {**b, 'NEW': np.full(len(b['id']), len(b['id']))}, batch_size=SIZE)",
    "map_batches(lambda b: {**b, 'NEW': b['price'] - b['price'].mean()}, batch_size=SIZE)",
    "map_batches(lambda b: {**b, 'NEW': b['id'].cumsum()})",
    "map_batches(lambda f: f.drop_duplicates('shop'), batch_format='pandas', batch_size=SIZE)",
    "map_batches(lambda t: t.slice(0, FEW), batch_format='pyarrow', batch_size=SIZE)",
    "map_batches(Ranker, fn_constructor_args=['NEW'], batch_size=SIZE, concurrency=1)",
    "map_batches(halves, batch_size=SIZE)",
]
HELPERS = {
    "Ranker": """class Ranker:
    def __init__(self, name):
        self.name = name

    def __call__(self, batch):
        return {**batch, self.name: batch["id"].argsort().argsort()}
""",
    "halves": """def halves(batch):
    yield {name: column[::2] for name, column in batch.items()}
    yield {name: column[-1:] + 5000 if name == "id" else column[-1:] for name, column in batch.items()}
""",
}
SORTING_STEPS = [
    "sort('id', descending=True)",
    "sort(['shop', 'id'], descending=[True, False])",
    "sort(['price', 'id'])",
]
MIXING_STEPS = [
    "random_shuffle(seed=FEW)",
    "repartition(FEW, shuffle=True)",
    "union(ds.map(lambda row: {**row, 'id': -1 - row['id']}))",
    "groupby('shop').map_groups(lambda b: {**b, 'NEW': b['price'] / (1 + b['price'].sum())})",
    "groupby('shop').map_groups(lambda f: f.nlargest(FEW, 'id'))",
    "join(ray.data.from_items([{'shop': 'a', 'NEW': 1}, {'shop': 'c', 'NEW': 2}]), 'left_outer', "
    "num_partitions=2, on=('shop',))",
]
CUTTING_STEPS = [
    "repartition(FEW)",
    "zip(ds.select_columns(['price']).rename_columns({'price': 'NEW'}))",
]
UNORDERED_ENDS = [
    "note('rows', ds.take_all(), ordered=False)",
    "note('count', ds.count())\nnote('columns', ds.columns())",
    "note('totals', [ds.sum('id'), ds.min('shop'), ds.max('price'), ds.mean('price')])",
    "note('totals', [ds.sum(['id', 'price']), ds.std('price', ddof=0)])",
    "note('shops', ds.unique('shop'), ordered=False)",
    "note('groups', ds.groupby('shop').count().take_all(), ordered=False)",
    "note('groups', ds.groupby('shop').mean(['price', 'id']).take_all(), ordered=False)",
    "from ray.data.aggregate import Max, Sum\n"
    "totals = ds.groupby('shop').aggregate(Sum('id'), Max('price', alias_name='top'))\n"
    "note('groups', totals.take_all(), ordered=False)",
    "note('sizes', [len(b['id']) for b in ds.iter_batches(batch_size=SIZE, drop_last=True)])",
    "note('sizes', [part.count() for part in ds.split(FEW, equal=True)])",
]
ORDERED_ENDS = [
    "note('rows', ds.take_all())",
    "note('rows', ds.take_all())",
    "note('rows', ds.take(FEW))",
    "note('rows', list(ds.iter_rows()))",
    "note('batch', ds.take_batch(SIZE))",
    "note('batches', list(ds.iter_batches(batch_size=SIZE)))",
    "note('batches', list(ds.iter_batches(batch_size=SIZE, batch_format='pandas')))",
    "note('frame', ds.to_pandas())",
    "note('parts', [part.take_all() for part in ds.split_at_indices([1, FEW])])",
    "note('parts', [part.take_all() for part in ds.train_test_split(0.25)])",
]


@dataclass
class Chain:
    random: object
    lines: list = field(default_factory=list)
    is_one_block: bool = False
    is_ordered: bool = True

    def begin(self):
        self.is_one_block = self.random.random() < 0.6
        source = self.random.choice(ONE_BLOCK_SOURCES if self.is_one_block else OTHER_SOURCES)
        self.lines += [ROWS.format(count=self.random.choice([12, 60, 300])), f"ds = {source}"]

    def add_step(self):
        choices = [ROW_STEPS] * 6 + [SORTING_STEPS, MIXING_STEPS]
        choices += [CUTTING_STEPS] * self.is_ordered + [BATCH_STEPS] * 7 * self.is_one_block
        steps = self.random.choice(choices)
        step = self.random.choice([it for it in steps if self.is_ordered or not it.startswith("limit")])
        self.lines.append(f"ds = ds.{self.filled(step)}")
        self.is_one_block &= steps is ROW_STEPS or steps is BATCH_STEPS
        self.is_ordered = steps is SORTING_STEPS or (self.is_ordered and steps is not MIXING_STEPS)

    def end(self):
        ends = ORDERED_ENDS if self.is_ordered and self.random.random() < 0.7 else UNORDERED_ENDS
        self.lines.append(self.filled(self.random.choice(ends)))

    def filled(self, text):
        text = text.replace("NEW", f"c{len(self.lines)}").replace("FEW", str(self.random.randint(2, 5)))
        return text.replace("SIZE", str(self.random.choice([7, 32, 100, 1000])))


def chain(random):
    made = Chain(random)
    made.begin()
    for _ in range(random.randint(1, 4)):
        made.add_step()
    made.end()
    text = "\n".join(made.lines)
    return "".join(source for name, source in HELPERS.items() if name in text) + text
