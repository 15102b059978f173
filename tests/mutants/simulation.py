"""Bugs in gossip, placement and councils, for the tests of `mobula-decisions` to find."""

from collections.abc import Sequence

GOSSIP = "cluster/decisions/src/gossip/"
PLACEMENT = "cluster/decisions/src/placement/"
COUNCIL = "cluster/decisions/src/council/"

TESTS: list[str] = ["-p", "mobula-decisions", "--lib", "--tests"]
# Each run covers about 20 seeds from its first one on. A bug must be found within 200.
FIRST_SEEDS: Sequence[int] = range(1, 200, 20)
# For one run of the tests, without the build.
SECONDS_MAX: int = 600

# Each bug: its name, the file, the original text, and the text that replaces it.
MUTANTS: list[tuple[str, str, str, str]] = [
    ("refutation_without_a_new_incarnation", GOSSIP + "apply.rs",
     "self.set_incarnation(self.me, incarnation.saturating_add(1));",
     "self.set_incarnation(self.me, incarnation);"),
    ("update_about_an_old_boot_accepted", GOSSIP + "apply.rs",
     "is_some_and(|member| boot < member.boot())",
     "is_some_and(|member| boot < member.boot() && boot == u64::MAX)"),
    ("death_reported_twice", GOSSIP + "apply.rs",
     "        if lived {\n            out.push(Output::Event(event));\n        }",
     "        let _ = lived;\n        out.push(Output::Event(event));"),
    ("one_report_of_death_suffices", GOSSIP + "declared_dead.rs",
     "let majority = connections.len() / 2 + 1;", "let majority = 1;"),
    ("peer_in_error_not_declared_dead", GOSSIP + "declared_dead.rs",
     ">= CONFIRMED_WITHIN", ">= 1_000 * CONFIRMED_WITHIN"),
    ("every_death_believed", GOSSIP + "declared_dead.rs",
     "if self.doubts(now, from, &update) {", "if self.doubts(now, from, &update) && false {"),
    ("dead_members_accepted", GOSSIP + "connection.rs",
     "connection.boot < member.boot() || member.state.is_gone()",
     "connection.boot < member.boot() && member.state.is_gone()"),
    ("own_refused_dial_suffices", GOSSIP + "dial_check.rs",
     "dial_check.asked.iter().all(refused)",
     "dial_check.asked.iter().all(|answer| refused(answer) || own)"),
    ("older_record_accepted", GOSSIP + "view.rs",
     "entry.seq < seq;", "entry.seq != seq;"),
    ("newer_records_not_requested", GOSSIP + "view.rs",
     "                    answer = true;", "                    answer = false;"),
    ("pause_not_compensated", GOSSIP + "swim.rs",
     "suspicion.postpone(late));", "suspicion.postpone(late - late));"),
    ("suspicion_always_short", GOSSIP + "suspicion.rs",
     "(self.longest - span).max(self.shortest)", "(self.longest - span).min(self.shortest)"),
    ("verdicts_forgotten", PLACEMENT + "ledger.rs",
     "        if let Some(verdict) = self.verdicts.get(id) {",
     "        if let Some(verdict) = self.verdicts.get(id).filter(|_| false) {"),
    ("reservations_do_not_expire", PLACEMENT + "ledger.rs",
     "copied().filter(|(until, _)| *until <= now) {",
     "copied().filter(|(until, _)| until.0.saturating_mul(2) <= now.0) {"),
    ("resources_returned_to_another_device", PLACEMENT + "capacity.rs",
     "devices.iter().map(|number| *number as usize)",
     "devices.iter().map(|_| 0usize)"),
    ("gang_continues_after_a_refusal", PLACEMENT + "gang.rs",
     "if (self.broken || late || unfinished)", "if (late || unfinished)"),
    ("gang_keeps_a_reservation", PLACEMENT + "gang.rs",
     "Some(GangStep::Release(asked.into_iter().map(|(asked, _)| asked).collect()))",
     "Some(GangStep::Release(asked.into_iter().map(|(asked, _)| asked).skip(1).collect()))"),
    ("gang_commits_late", PLACEMENT + "gang.rs",
     "const ROUND: Duration = Duration::from_micros(RESERVATION_TTL.as_micros() as u64 / 2);",
     "const ROUND: Duration = Duration::from_micros(RESERVATION_TTL.as_micros() as u64 * 4);"),
    ("two_votes_in_a_term", COUNCIL + "election.rs",
     "let free = term > self.promised.0 || (term, from) == self.promised;",
     "let free = term >= self.promised.0;"),
    ("split_vote_is_repeated", COUNCIL + "election.rs",
     "saturating_add(is_split.into())", "saturating_add((is_split && false).into())"),
    ("half_a_council_elects", COUNCIL + "mod.rs",
     "count() > council.len() / 2", "count() >= council.len() / 2"),
    ("newer_charter_not_sent", COUNCIL + "election.rs",
     "let newer = newer.then(|| self.charter.clone());", "let newer = None;"),
    ("replaced_root_still_accepted", COUNCIL + "replication.rs",
     "let older = stamp.term < self.promised.0;", "let older = false;"),
    ("council_replaced_in_one_step", COUNCIL + "replication.rs",
     "self.charter.councils.push(next);", "self.charter.councils = vec![next];"),
]
