"""Bugs in supervision, for the tests of `mobula-supervision` to find."""

from collections.abc import Sequence

SRC = "supervision/src/"

TESTS: list[str] = ["-p", "mobula-supervision", "--lib", "--tests"]
# These tests do not read the seed, so one run is enough.
FIRST_SEEDS: Sequence[int] = [1]
# For one run of the tests, without the build.
SECONDS_MAX: int = 90

# Each bug: its name, the file, the original text, and the text that replaces it.
MUTANTS: list[tuple[str, str, str, str]] = [
    ("off_by_one_intensity", SRC + "intensity.rs",
     "self.stamps.len() <= self.max as usize", "self.stamps.len() <= self.max as usize + 1"),
    ("period_excludes_its_end", SRC + "intensity.rs",
     "saturating_sub(*stamp) > self.period", "saturating_sub(*stamp) >= self.period"),
    ("end_of_a_killed_child_not_reported", SRC + "reports.rs",
     "self.reports.report(self.child, epoch, ChildReport::Ended(exit));",
     "if exit != Exit::Killed { "
     "self.reports.report(self.child, epoch, ChildReport::Ended(exit)); }"),
    ("wrong_stop_order", SRC + "strategy/ending.rs",
     "self.children.iter_mut().next_back()", "self.children.iter_mut().next()"),
    ("transient_restarted_after_a_normal_exit", SRC + "strategy.rs",
     "child.rules.restart.after(&end.exit)",
     "child.rules.restart != mobula_actors::Restart::Temporary"),
    ("temporary_restarted_with_its_group", SRC + "strategy/group.rs",
     "child.again = child.rules.restart != Restart::Temporary;\n                group",
     "child.again = true;\n                group"),
    ("backoff_ignored", SRC + "strategy/child.rs",
     "|backoff| backoff.wait(now, chance)",
     "|backoff| backoff.wait(now, chance).min(Duration::ZERO)"),
    ("older_checkpoint_accepted", SRC + "checkpoint.rs",
     "if epoch < self.known {", "if epoch < self.known && epoch.0 == u64::MAX {"),
    ("node_loss_counted_per_child", SRC + "strategy.rs",
     "if self.dead.contains(node) {", "if self.dead.contains(node) && self.dead.is_empty() {"),
    ("shutdown_before_the_last_significant_end", SRC + "strategy/ending.rs",
     "significant && !self.children.values().any(is_active)",
     "significant && !self.children.values().all(is_active)"),
    ("ignored_restart_repeated", SRC + "strategy.rs",
     "ChildState::Restarting if end.exit == Exit::Ignored",
     "ChildState::Restarting if end.exit == Exit::NoProc"),
    ("dynamic_keeps_ended_children", SRC + "strategy/ending.rs",
     "child.rules.restart == Restart::Temporary || self.strategy == Strategy::Dynamic",
     "child.rules.restart == Restart::Temporary"),
    ("rest_for_one_restarts_all", SRC + "strategy.rs",
     "self.restart_from(key, key,", "self.restart_from(Key(0), key,"),
    ("subtree_killed_instead_of_stopped", SRC + "child_entry.rs",
     "            Shutdown::Infinity => handle.stop(Exit::Shutdown),",
     "            Shutdown::Infinity => handle.kill(),"),
    ("mailbox_kept_despite_its_spec", "actors/src/runtime/run.rs",
     "start.on_restart == OnRestart::Drop", "start.on_restart != start.on_restart"),
    ("failed_restart_not_counted", SRC + "strategy.rs",
     "ChildState::Restarting => self.start_again(key, end),",
     "ChildState::Restarting => self.restart_one(key, &end.exit, end.now, end.chance),"),
    ("giving_up_reported_as_shutdown", SRC + "strategy.rs",
     "self.end(Exit::MaxIntensity)", "self.end(Exit::Shutdown)"),
    ("ordered_stop_causes_auto_shutdown", SRC + "strategy.rs",
     "ChildState::Stopping => self.stopped(key, &end.exit),\n            _ => Vec::new(),",
     "ChildState::Stopping => self.ended_for_good(key),\n            _ => Vec::new(),"),
    ("group_restart_counted_per_child", SRC + "strategy.rs",
     "ChildState::Running if self.is_about_to_stop(key) => self.stopped_early(key, &end.exit),",
     "ChildState::Running if self.is_about_to_stop(key) => self.start_again(key, end),"),
    ("brutal_child_asked_to_stop", SRC + "child_entry.rs",
     "Shutdown::Brutal => self.kill(resources),",
     "Shutdown::Brutal => handle.stop(Exit::Shutdown),"),
    ("temporary_keeps_its_arguments", SRC + "child_entry.rs",
     "            self.recipe = None;\n", ""),
    ("orphans_not_waited_for", SRC + "supervisor.rs",
     "args.directory.orphans.wait_until_ended().await;", "tokio::task::yield_now().await;"),
    ("need_checked_only_at_the_first_start", SRC + "supervisor_args.rs",
     "is_some_and(|needed| !needed())", "is_some_and(|needed| !needed() && ctx.epoch().0 == 1)"),
    ("checkpoint_not_passed_on", SRC + "child_entry.rs",
     "checkpoint: self.watch.begin(epoch),",
     "checkpoint: self.watch.begin(epoch).filter(|_| epoch.0 > 9),"),
    ("permanent_may_be_significant", SRC + "spec/child.rs",
     "true if is_permanent =>", "true if is_permanent && self.id.is_empty() =>"),
]
