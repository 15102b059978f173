"""The pipelines, the sweep and the write of `ray.data` that `fixtures/release-0.6.0/jobs` has half done.

With the package and the program of that release and Python 3.11, `python stored_jobs_app.py` has written them
in a folder that had only `orders.csv`, `rates.py` and `stages.py`. With the name of a job, it runs that job
to its end. What must not be computed again contains the version that has computed it.
"""

import json
import os
import subprocess
import sys
from functools import partial
from pathlib import Path
from unittest.mock import patch

import mobula
from mobula import get

#: Stands for the path of the folder in the journal of the write.
FOLDER = "$FOLDER"
#: The time at which the input was modified, which Git does not keep.
MODIFIED_S = 1_000_000_000
#: The version of Python whose bytecode the digest of `priced` covers.
BYTECODE = "cpython-311"


def priced(table):
    # A stored digest covers the bytecode of this function, so it must not change.
    import stages

    return stages.priced(get, table)


def write_prices(stage, folder, **options):
    orders = mobula.read_csv("orders.csv").map(stage, name="priced")
    print(orders.write_parquet(folder, piece_rows=2, memory="32MiB", **options).pieces_written)


def price_with_module():
    """The version of this stage has the name of the module of `get`, and no bytecode."""
    import stages

    write_prices(partial(stages.priced, get), "module")


def price_with_script():
    write_prices(priced, "script", mix_versions="MIX_VERSIONS" in os.environ)


def search():
    import stages

    mobula.init(cpus=1)
    objective = partial(stages.loss, get)
    space = {"count": mobula.sweeps.Grid([1, 2, 3, 4])}
    trials = 2 if "KILLED" in os.environ else 4
    for trial in mobula.sweep(objective, space, trials=trials, checkpoints="trials").trials:
        print(trial.params["count"], *map(int, trial.values), trial.reports[-1]["by"])


def export():
    import stages
    from mobula.ray import data

    mobula.init(cpus=1)
    data.range(4, override_num_blocks=4).map(stages.exported).write_parquet("exported")


def journal_of_export():
    return next(Path().glob("exported/.unfinished-*/journal"))


def export_with_stored_digest():
    """The digest of a write covers the path of its folder, which no copy of the fixture has."""
    stored = json.loads(journal_of_export().read_text().splitlines()[0])
    with patch("mobula.ray.data._journal._Digests.of_deep", return_value=bytes.fromhex(stored)):
        export()


def replace_folder(old, new):
    journal = journal_of_export()
    journal.write_text(journal.read_text().replace(old, new))


def write():
    os.utime("orders.csv", (MODIFIED_S, MODIFIED_S))
    for job in price_with_module, price_with_script, search, export:
        subprocess.run([sys.executable, "-B", __file__, job.__name__], env={**os.environ, "KILLED": ""})
    replace_folder(os.getcwd(), FOLDER)


def run(job):
    sys.path.insert(0, os.getcwd())
    os.environ["DRIVER"] = str(os.getpid())
    globals()[job]()


if __name__ == "__main__":
    run(sys.argv[1]) if sys.argv[1:] else write()
