#!/usr/bin/env python3
"""Runs the manual of the previous release against the checkout, after the upgrade steps of the changelog.

Its Python and shell blocks run as those of the present manual do, and its Rust blocks as doctests. First run
`tests/run features --no-run`, which builds the examples and the broker that some pages use.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True

from steps import StepError, read_steps  # noqa: E402
from versions import CHECKOUT, PREVIOUS, Version, unpack_previous  # noqa: E402

# isort: split
from runner import ROOT, run_command, skips  # noqa: E402
from runner.install import PYTHON, install  # noqa: E402

#: A page spends part of its time waiting for its servers.
PAGES_AT_ONCE = 2
RUST_BLOCK = re.compile(r"^ *```rust", re.MULTILINE)
#: The Rust of these pages needs DataFusion, which only `.ci/run sql` compiles.
PAGES_WITH_SQL = ("docs/guides/data/combining.md", "docs/guides/data/pipelines.md")


def main() -> int:
    arguments = parse_arguments()
    checkout = Version(CHECKOUT, has_sql=arguments.sql)
    with tempfile.TemporaryDirectory() as folder:
        release = Path(folder)
        lay_out(release)
        pages = choose(release, arguments.pages or (PAGES_WITH_SQL if arguments.sql else ()))
        install("requirements.txt", checkout.program)
        with broker(checkout.program.with_name("test-broker")) as address:
            variables = {
                **os.environ,
                "MOBULA_TEST_BROKER": address,
                "MOBULA_TEST_EXAMPLES": str(checkout.program.with_name("examples")),
                "PATH": f"{PYTHON.parent}{os.pathsep}{os.environ['PATH']}",
            }
            with ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
                verdicts = list(pool.map(partial(run_page, release, checkout, variables), pages))
    print(f"{sum(verdicts)} of {len(pages)} pages of {PREVIOUS} pass")
    if not all(verdicts):
        print("FAILED: mend the checkout, or add the upgrade step with its mark to CHANGELOG.md")
    return int(not all(verdicts))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pages", nargs="*", metavar="PAGE", help="as in docs/start/rust.md; by default all")
    parser.add_argument("--sql", action="store_true", help="use all features, for the pages with queries")
    return parser.parse_args()


def lay_out(release: Path) -> None:
    """Writes the files of the release into a folder, and applies the upgrade steps."""
    unpack_previous(release)
    # Nothing may import the release's package, and its runner may use private names of that package.
    shutil.rmtree(release / "python/mobula")
    shutil.copytree(ROOT / "python/tests/installed", release / "python/tests/installed", dirs_exist_ok=True)
    try:
        for step in read_steps((ROOT / "CHANGELOG.md").read_text()):
            step.apply(release)
    except StepError as error:
        sys.exit(f"FAILED: CHANGELOG.md, {error}")


def choose(release: Path, wanted: list[str] | tuple[str, ...]) -> list[str]:
    found = sorted(str(page.relative_to(release)) for page in release.glob("docs/**/*.md"))
    pages = ["README.md", "python/README.md", *found]
    if unknown := [page for page in wanted if page not in pages]:
        sys.exit(f"FAILED: {PREVIOUS} has no page {unknown[0]}")
    return list(wanted or pages)


@contextmanager
def broker(program: Path) -> Iterator[str]:
    """Yields the address of a broker for Kafka, or no text if that is not built, so that its pages skip."""
    if not program.exists():
        yield ""
        return
    # It ends when its input is closed.
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([program, "records:2"], text=True, **pipes) as process:
        yield process.stdout.readline().strip()


def run_page(release: Path, checkout: Version, variables: dict[str, str], page: str) -> bool:
    """Prints the verdict on a page, and returns whether it has passed."""
    options = {"env": variables, "text": True, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    scripts = [PYTHON, "-B", "-m", "manual", page]
    runs = [subprocess.run(scripts, cwd=release / "python/tests/installed", **options)]
    details = skips.lines(runs[0].stdout)
    if page in PAGES_WITH_SQL and not checkout.has_sql:
        details.append(f"SKIPPED: {page}: its Rust runs with --sql")
    elif RUST_BLOCK.search((release / page).read_text()):
        doctests = ["rustdoc", "--test", page, *checkout.compiler_flags(), "--test-args=--test-threads=1"]
        runs.append(subprocess.run(doctests, cwd=release, **options))
    failures = [run.stdout for run in runs if run.returncode]
    print("\n".join([f"{'FAILED' if failures else 'ok':6} {page}", *details, *failures]))
    return not failures


if __name__ == "__main__":
    run_command(main)
