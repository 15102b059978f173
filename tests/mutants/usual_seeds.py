"""Bugs in copies and in succession, for the simulated tests to find with the seeds of a plain `.ci/run`."""

from collections.abc import Sequence

TESTS: list[str] = ["--package=mobula", "--features=keyed,simulation", "--test=simulation"]
# Each test keeps its own seeds.
FIRST_SEEDS: Sequence[int | None] = [None]
# For one run of the tests, without the build.
SECONDS_MAX: int = 1_200

# Each bug: its name, the file, the original text, and the text that replaces it.
MUTANTS: list[tuple[str, str, str, str]] = [
    (
        "checkpoint_confirmed_without_its_backup",
        "features/keyed/src/replication.rs",
        "None => self.requeue(transfer),",
        "None if false => self.requeue(transfer),\n                None => self.confirm(transfer),",
    ),
    (
        "tree_passed_on_before_its_release_is_known",
        "cluster/node/src/trees/leaving.rs",
        "        if is_released {\n",
        "        if is_released && false {\n",
    ),
    (
        "replaced_actor_adopted",
        "cluster/node/src/trees/records.rs",
        "identity.actor != orphan.actor",
        "identity.actor != orphan.actor && false",
    ),
]
