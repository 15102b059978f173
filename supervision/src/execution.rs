//! Executes the decisions of the [plan](crate::strategy) and reports the results to it.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

use mobula_actors::spawner::Started;
use mobula_actors::{Exit, Fault, Restart, Settings, SpawnError};

use crate::backoff::Backoff;
use crate::child_entry::{ChildEntry, OnStart, Resources, Run, Starting};
use crate::directory::Reference;
use crate::event::Event;
use crate::reports::{ChildReport, Report};
use crate::spec::ChildSpec;
use crate::strategy::{ChildState, Decision, End, Key, Rules};
use crate::supervisor::Supervisor;

impl Supervisor {
    pub(crate) fn execute(&mut self, decisions: Vec<Decision>) {
        for decision in decisions {
            let resources = Resources {
                engine: &self.engine,
                spawner: &self.args.spawner,
                reports: &self.reports,
            };
            match decision {
                Decision::Start { child, epoch, after, keep, avoid } => {
                    let Some(entry) = self.entries.get_mut(&child) else { continue };
                    if !entry.starting().is_first {
                        let id = || self.args.name(entry);
                        self.args.emit(|| Event::Restarting { id: id(), epoch, after });
                    }
                    let path = || self.args.path_of(&entry.id);
                    let previous = self.args.directory.previous_children.take(path);
                    let path = self.args.tree_path(&entry.id);
                    entry.start(Run { epoch, after, keep, avoid, path, previous }, &resources);
                }
                Decision::Stop { child } => {
                    let Some(entry) = self.entries.get_mut(&child) else { continue };
                    match self.args.directory.time_to_drain(&self.args.path) {
                        Some(time) => entry.drain(time, &resources),
                        None if self.plan.is_pausing() => entry.suspend(&resources),
                        None if self.plan.goes_on_after_failures() => {
                            entry.stop_once_started(&resources)
                        }
                        None => entry.stop(&resources),
                    }
                }
                Decision::StopAll => match self.args.directory.time_to_drain(&self.args.path) {
                    Some(time) => self.drain_all(time),
                    None => self.stop_all(),
                },
                Decision::Release { child } => {
                    if let Some(entry) = self.entries.get_mut(&child) {
                        entry.release();
                        if !self.plan.is_ending()
                            && let Some(path) = self.args.tree_path(&entry.id)
                        {
                            self.args.spawner.child_stopped(&path);
                        }
                        entry.has_stopped();
                    }
                }
                Decision::Forget { child } => {
                    if let Some(entry) = self.entries.remove(&child) {
                        self.forget(&entry);
                    }
                }
                Decision::GiveUp(exit) => {
                    if exit.is_abnormal() {
                        self.report_giving_up(&exit, None);
                    }
                    if exit == Exit::MaxIntensity && self.args.path.is_empty() {
                        self.leave_checkpoints();
                    }
                    self.exit = Some(exit);
                }
                Decision::Pause(length) => self.pause(length),
            }
        }
    }

    pub(crate) fn apply(&mut self, report: Report) {
        let (child, epoch, what) = match report {
            Report::Child { child, epoch, what } => (child, epoch, what),
            Report::AllUndrained => return self.stop_all(),
            Report::AllOverdue => return self.all_overdue(),
            Report::AllStillThere => return self.all_still_there(),
            Report::PauseOver => {
                self.end_pause();
                return;
            }
        };
        let resources =
            Resources { engine: &self.engine, spawner: &self.args.spawner, reports: &self.reports };
        let Some(entry) = self.entries.get_mut(&child).filter(|entry| entry.epoch == epoch) else {
            return;
        };
        match what {
            ChildReport::Start(Some(Ok(started))) => self.started(child, started),
            ChildReport::Start(Some(Err(error))) => self.start_failed(child, Some(error)),
            ChildReport::Start(None) => self.start_failed(child, None),
            ChildReport::Ended(exit) if entry.is_starting() => {
                entry.starting().early_end = Some(exit);
            }
            ChildReport::Ended(exit) => self.ended(child, exit),
            ChildReport::Dropped(messages) => {
                self.args.emit(|| Event::Dropped { id: self.args.name(entry), epoch, messages });
            }
            ChildReport::Waits(why) if entry.is_starting() => entry.starting().waits = Some(why),
            ChildReport::Waits(_) => {}
            // The timer may expire while the run ends.
            _ if self.plan.state(child) != Some(ChildState::Stopping) => {}
            ChildReport::Undrained => {
                tracing::warn!(
                    target: "mobula::supervision", child = self.args.name(entry),
                    "the time of a drain is up before a child has finished: give the drain more time"
                );
                entry.stop(&resources);
            }
            ChildReport::StillStarting => entry.stop(&resources),
            ChildReport::Overdue => entry.kill(&resources),
            ChildReport::StillThere => self.zombie(child),
        }
    }

    fn started(&mut self, child: Key, started: Started) {
        let is_dynamic = self.is_dynamic();
        let Some(entry) = self.entries.get_mut(&child) else { return };
        let Starting { on_start, early_end, fallback, .. } = entry.start_is_over();
        let (actor, epoch, node) = (entry.actor, entry.epoch, started.child.node());
        entry.is_up(started.child);
        let reference = started.reference.map(Reference::from);
        if let Some(reference) = reference.as_ref().filter(|_| !is_dynamic) {
            self.args.directory.insert(self.args.path_of(&entry.id), reference.clone());
        }
        self.args.emit(|| Event::Started { id: self.args.name(entry), actor, epoch, node });
        if fallback.is_some() {
            self.adopt_rules(child);
        }
        let decisions = self.plan.started(child);
        self.execute(decisions);
        if let Some(on_start) = on_start {
            on_start(Ok(reference));
        }
        if let Some(exit) = early_end {
            self.ended(child, exit);
        }
    }

    fn start_failed(&mut self, child: Key, error: Option<SpawnError>) {
        let Some(entry) = self.entries.get_mut(&child) else { return };
        let Starting { on_start, is_first, fallback, .. } = entry.start_is_over();
        let exit = error.as_ref().map_or(Exit::Killed, exit_of);
        // A child that is not needed now may be needed later.
        let is_removed = is_first && exit != Exit::Ignored;
        if error.is_some() {
            self.last_failure = Some((entry.id.clone(), entry.actor, exit.clone()));
            entry.last_exit = Some(Box::new(exit.clone()));
            let (id, epoch) = (|| self.args.name(entry), entry.epoch);
            self.args.emit(|| Event::StartFailed { id: id(), epoch, exit: exit.clone() });
        }
        // A new spec that does not start is no failure of the child (UP-1).
        let exit = fallback.map_or(exit, |recipe| {
            entry.set_recipe(recipe);
            Exit::Drained
        });
        let end = self.end_of(exit);
        let decisions = self.decide(|plan| plan.start_failed(child, end));
        self.execute(decisions);
        if is_removed {
            self.plan.remove(child);
            self.execute(vec![Decision::Forget { child }]);
        }
        // A tree that is ending does not answer; the caller notices that its request was dropped.
        let called_off = || (!self.plan.is_ending()).then_some(SpawnError::Start(Exit::Killed));
        if let (Some(on_start), Some(error)) = (on_start, error.or_else(called_off)) {
            on_start(Err(error));
        }
    }

    pub(crate) fn ended(&mut self, child: Key, exit: Exit) {
        let Some(entry) = self.entries.get_mut(&child) else { return };
        if !matches!(self.plan.state(child), Some(ChildState::Running | ChildState::Stopping)) {
            return;
        }
        if self.plan.state(child) == Some(ChildState::Running) && !self.plan.is_ending() {
            self.last_failure = Some((entry.id.clone(), entry.actor, exit.clone()));
        }
        entry.disarm();
        entry.last_exit = Some(Box::new(exit.clone()));
        let (id, actor, epoch) = (|| self.args.name(entry), entry.actor, entry.epoch);
        self.args.emit(|| Event::Ended { id: id(), actor, epoch, exit: exit.clone() });
        let end = self.end_of(exit);
        let decisions = self.decide(|plan| plan.ended(child, end));
        self.execute(decisions);
    }

    fn end_of(&self, exit: Exit) -> End {
        End { exit, now: self.clock_offset + self.started_at.elapsed(), chance: chance() }
    }

    pub(crate) fn add(&mut self, child: ChildSpec, on_start: OnStart) -> Key {
        self.add_at(None, child, on_start)
    }

    /// Adds a child with this key, or after all others.
    pub(crate) fn add_at(&mut self, key: Option<Key>, child: ChildSpec, on_start: OnStart) -> Key {
        let id = child.id.clone();
        let prepared = child.prepare(&self.args);
        let previous = self.args.directory.previous_children.find(|| self.args.path_of(&id));
        let actor = previous.map_or_else(|| self.args.spawner.next_id(), |(actor, _)| actor);
        let key = key.unwrap_or_else(|| self.next_key(actor));
        self.plan.add(key, rules(&prepared.recipe.settings, self.args.spec.backoff));
        if let Some((_, last)) = previous {
            self.plan.resume(key, last);
        }
        if !self.is_dynamic() {
            self.ids.insert(id.clone(), key);
        }
        let mut entry = ChildEntry::new(key, id, actor, prepared, &self.reports);
        entry.starting().on_start = Some(on_start);
        entry.starting().is_first = true;
        if let Some(sibling) = self.entries.values().next_back() {
            entry.share_with(sibling);
        }
        self.entries.insert(key, entry);
        key
    }

    fn forget(&mut self, entry: &ChildEntry) {
        if !self.is_dynamic() {
            self.args.directory.remove(&self.args.path_of(&entry.id));
            self.ids.remove(&*entry.id);
        }
    }
}

/// Returns the rules for a child whose supervisor has this back-off.
pub(crate) fn rules(settings: &Settings, backoff: Option<(Duration, Duration)>) -> Rules {
    let Settings { restart, significant, .. } = *settings;
    if restart == Restart::Temporary {
        return Rules { restart, significant, code: None, infra: None };
    }
    let code = settings.backoff.or(backoff).map(|(min, max)| Backoff::new(min, max));
    let infra = code.clone().unwrap_or_default().first_at_once();
    Rules { restart, significant, code: code.map(Box::new), infra: Some(Box::new(infra)) }
}

/// Returns the exit that stands for a failed start. A failure of a node counts as one of the
/// infrastructure.
fn exit_of(error: &SpawnError) -> Exit {
    match error {
        SpawnError::Start(exit) => exit.clone(),
        // Not the child's fault: the node is leaving or has died.
        SpawnError::NoCapacity(_) | SpawnError::Node(_) | SpawnError::Stopping => {
            Exit::NoCapacity(error.to_string())
        }
        _ => Exit::InitFailed(Fault::new(error.to_string())),
    }
}

/// Returns a random number in `0.0..1.0`, good enough for jitter.
fn chance() -> f64 {
    let random = RandomState::new().build_hasher().finish();
    (random >> 11) as f64 / (1u64 << 53) as f64
}
