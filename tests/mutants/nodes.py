"""Races between nodes that were once real, for the seeds of simulated clusters to find."""

from collections.abc import Sequence

NODE = "cluster/node/src/"

# None of these tests is a script of one of the races.
TESTS: list[str] = [
    "--release",
    "--config=profile.release.codegen-units=16",
    "--package=mobula",
    "--package=mobula-serve",
    "--features=mobula/keyed,mobula/simulation,mobula-serve/simulation",
    "--test=simulation",
    "--test=serve",
    "--",
    "planned_changes::",
    "all_old_nodes_stop",
    "all_nodes_agree",
    "the_death_of_a_controller",
]
# A bug must be found within 1,000 seeds.
FIRST_SEEDS: Sequence[int] = range(0, 1_000, 50)
# For one run of the tests, without the build.
SECONDS_MAX: int = 600

# Each bug: its name, the file, the original text, and the text that replaces it.
MUTANTS: list[tuple[str, str, str, str]] = [
    (
        "arriving_actor_not_awaited",
        NODE + "hosting/drain.rs",
        "(reservations > 0 ||",
        "((reservations > 0 && false) ||",
    ),
    (
        "slow_sender_not_awaited",
        NODE + "hosting/forwarding.rs",
        "const SENDERS_TIMEOUT: Duration = Duration::from_secs(5);",
        "const SENDERS_TIMEOUT: Duration = Duration::from_millis(500);",
    ),
    (
        "slow_host_not_awaited",
        NODE + "trees/orphans.rs",
        "const SLOW_HOST_TIMEOUT: Duration = Duration::from_secs(10);",
        "const SLOW_HOST_TIMEOUT: Duration = FOUND_WITHIN;",
    ),
    (
        "newcomer_ends_healthy_replicas",
        "features/serve/src/control/standby.rs",
        "spec.clone(), self.follower.record.is_none())",
        "spec.clone(), false)",
    ),
    (
        "overtaken_claim_of_shards_counts",
        "features/keyed/src/takeover.rs",
        "replica.promised != *promised ||",
        "(replica.promised != *promised && false) ||",
    ),
    (
        "late_copy_of_a_shard_is_kept",
        "features/keyed/src/takeover.rs",
        "if replica.promised != Some((term, self.me)) {",
        "if replica.promised != Some((term, self.me)) && false {",
    ),
]
