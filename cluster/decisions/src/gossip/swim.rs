//! The SWIM state of a node: members, connections and timers. See `apply` for updates, `probe` for
//! probes, `dial_check` for closed connections, and `anti_entropy` for the comparison of tables.

use std::time::Duration;

use super::anti_entropy::ComparisonPace;
use super::broadcasts::Broadcasts;
use super::connection::{Connection, PendingDial};
use super::declared_dead::DeathReport;
use super::dial_check::DialCheck;
use super::health::Health;
use super::member::{Member, MemberView, State};
use super::mesh::Mesh;
use super::message::{Status, Update};
use super::probe::Probes;
use super::profile::Profiles;
use super::reach::Reach;
use super::section::{LARGE_SECTION_MAX, Neighbours};
use super::side::SideCount;
use super::suspicion::Suspicion;
use super::table::MemberTable;
use super::wave::Wave;
use super::{ADDRESS_BYTES_MAX, Config, Output, Peer, earliest};
use crate::machine::{Rng, SharedMap, Time};

/// So often a sample is drawn from all neighbours before those that are heard are listed.
const DRAWS_MAX: usize = 16;
/// Ended members are forgotten once the table has this many entries, and four for each living one.
const REMEMBERED_MIN: usize = 512;

/// The SWIM failure detector of one node.
#[derive(Debug)]
pub(super) struct Swim<P> {
    pub(super) me: P,
    pub(super) boot: u64,
    pub(super) config: Config,
    pub(super) rng: Rng,
    pub(super) table: MemberTable<P>,
    pub(super) neighbours: Neighbours<P>,
    pub(super) suspicions: SharedMap<P, Suspicion<P>>,
    pub(super) connections: SharedMap<P, Connection>,
    pub(super) broadcasts: Broadcasts<P>,
    /// Updates about new and dead members that are not broadcast yet.
    pub(super) unsent: Vec<Update<P>>,
    pub(super) probes: Probes<P>,
    pub(super) health: Health,
    pub(super) dial_checks: SharedMap<P, DialCheck<P>>,
    pub(super) pending_dials: SharedMap<P, PendingDial>,
    /// Peers that have declared this node dead.
    pub(super) death_reports: SharedMap<P, DeathReport>,
    /// The members that refuse this node in favour of a later one with the same key, and when they last
    /// did.
    pub(super) replaced_by: SharedMap<P, Time>,
    /// Whether a comparison with another node's table has been completed. Before that, the
    /// neighbours are not known.
    pub(super) complete: bool,
    /// When this node started.
    pub(super) born: Time,
    pub(super) gossip_at: Time,
    /// Whether `gossip_at` was postponed because only joins are waiting (see `wave`).
    pub(super) is_gossip_postponed: bool,
    pub(super) profiles: Profiles,
    pub(super) profiles_at: Time,
    /// Whether the cluster was large after the previous input.
    pub(super) was_large: bool,
    pub(super) reach: Option<Reach<P>>,
    pub(super) side: SideCount<P>,
    pub(super) mesh: Mesh,
    pub(super) pace: ComparisonPace,
    pub(super) wave: Wave,
    compare_at: Time,
    redial_at: Time,
}

impl<P: Peer> Swim<P> {
    pub(super) fn new(me: P, boot: u64, seed: u64, config: Config) -> Self {
        let mut table = MemberTable::new();
        table.put(me, boot, 0, State::Alive, &config.address);
        Self {
            me,
            boot,
            mesh: Mesh::new(config.section_members_max),
            config,
            rng: Rng::new(seed),
            table,
            neighbours: Neighbours::new(),
            suspicions: SharedMap::new(),
            connections: SharedMap::new(),
            broadcasts: Broadcasts::new(),
            unsent: Vec::new(),
            probes: Probes::new(),
            health: Health::default(),
            dial_checks: SharedMap::new(),
            pending_dials: SharedMap::new(),
            death_reports: SharedMap::new(),
            replaced_by: SharedMap::new(),
            complete: false,
            born: Time(0),
            gossip_at: Time(0),
            is_gossip_postponed: false,
            profiles: Profiles::default(),
            profiles_at: Time(0),
            was_large: false,
            reach: None,
            side: SideCount::new(),
            pace: ComparisonPace::default(),
            wave: Wave::new(),
            compare_at: Time(0),
            redial_at: Time(0),
        }
    }

    /// Spreads the first timers, so that nodes started together do not step together.
    pub(super) fn start(&mut self, now: Time) {
        self.born = now;
        self.probes.at = now.after(self.config.probe_period.mul_f64(self.rng.unit()));
        self.gossip_at = now.after(self.config.gossip_period.mul_f64(self.rng.unit()));
        self.redial_at = now.after(self.config.redial_period.mul_f64(self.rng.unit()));
        self.compare_at = now.after(self.config.compare_period.mul_f64(self.rng.unit()));
    }

    /// Adds a member that was known before this node started.
    pub(super) fn restore(&mut self, key: P, boot: u64, address: &str) {
        let fits = address.len() <= ADDRESS_BYTES_MAX && self.table.len() < self.config.members_max;
        if fits && key != self.me {
            self.complete = true;
            self.table.put(key, boot, 0, State::Alive, address);
        }
    }

    /// Copies the table of another node.
    pub(super) fn adopt(&mut self, table: &MemberTable<P>) {
        if table.len() <= self.config.members_max {
            self.complete = true;
            self.table = table.clone();
            self.table.put(self.me, self.boot, 0, State::Alive, &self.config.address);
        }
    }

    pub(super) fn listens_at(&mut self, address: String) {
        self.table.set_address(self.me, &address);
        self.config.address = address;
    }

    pub(super) fn member(&self, key: P) -> Option<MemberView<'_, P>> {
        let member = self.table.get(key).filter(|_| key != self.me)?;
        Some(self.look(key, member))
    }

    pub(super) fn members(&self) -> impl ExactSizeIterator<Item = MemberView<'_, P>> {
        let mut others: Vec<_> = self.table.iter().filter(|(key, _)| *key != self.me).collect();
        others.sort_unstable_by_key(|(key, _)| *key);
        others.into_iter().map(|(key, member)| self.look(key, member))
    }

    fn look<'a>(&'a self, key: P, member: &Member) -> MemberView<'a, P> {
        MemberView {
            key,
            boot: member.boot(),
            incarnation: member.incarnation,
            state: member.state,
            address: self.table.address(member),
            connected: self.connections.get(&key).is_some_and(|c| c.boot == member.boot()),
            neighbour: self.neighbours.contains(key),
        }
    }

    /// Whether this boot is in state `Alive` or belongs to this node.
    pub(super) fn is_alive(&self, key: P, boot: u64) -> bool {
        self.table.get(key).is_some_and(|m| m.boot() == boot && m.state == State::Alive)
    }

    /// The number of living members, including this node.
    pub(super) fn living_count(&self) -> usize {
        self.table.living()
    }

    /// Whether the cluster has several sections.
    pub(super) fn is_large(&self) -> bool {
        self.living_count() > self.mesh.members_max
    }

    /// Whether late timers halt the clock (see `clock`). In a full mesh they do so only while a member
    /// is suspected. A few nodes cannot overload their hosts by gossip.
    pub(super) fn slows_down(&self) -> bool {
        self.is_large() || (!self.suspicions.is_empty() && self.living_count() > LARGE_SECTION_MAX)
    }

    /// Whether `key` is a neighbour, or the neighbours are not known yet.
    pub(super) fn may_be_neighbour(&self, key: P) -> bool {
        !self.complete || self.neighbours.contains(key)
    }

    /// The responsive neighbours that are also neighbours of `key`.
    pub(super) fn responsive_peers_of(&self, key: P) -> Vec<P> {
        let mut peers = self.neighbours.shared_with(key);
        peers.retain(|peer| self.is_responsive(*peer));
        peers
    }

    /// The number of neighbours of `key`, including this node and `key`.
    pub(super) fn group_size(&self, key: P) -> usize {
        let far = self.neighbours.is_far(key);
        1 + if far { self.neighbours.far().len() } else { self.neighbours.near().len() }
    }

    /// Extends all deadlines after this node itself was paused.
    pub(super) fn compensate_pause(&mut self, now: Time, late: Duration) {
        if late < self.config.probe_timeout {
            return;
        }
        self.health.worse(1);
        self.gossip_at = self.gossip_at.min(now.after(self.config.gossip_period));
        self.probes.open.clear();
        self.probes.at = now.after(self.health.stretch(self.config.probe_period));
        self.suspicions.values_mut().for_each(|suspicion| suspicion.postpone(late));
    }

    pub(super) fn run_timers(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        self.follow_table(now, out);
        self.run_dial_checks(now, out);
        self.run_probes(now, out);
        self.check_reach(now, out);
        self.watch_side(now, out);
        self.run_suspicions(now, out);
        if now >= self.gossip_at {
            self.gossip(now, out);
        }
        self.request_missing_profiles(now, out);
        if now >= self.redial_at {
            self.redial_at = now.after(self.config.redial_period);
            self.redial(now, out);
        }
        if now >= self.compare_at {
            self.compare_at = now.after(self.config.compare_period);
            self.agree_on_mesh();
            self.start_comparison(now, out);
            self.repeat_fences(now, out);
        }
    }

    pub(super) fn next_timer(&self) -> Time {
        let timers = [
            self.probes.next_timer(),
            if self.broadcasts.is_empty() { Time(u64::MAX) } else { self.gossip_at },
            if self.profiles.is_complete() { Time(u64::MAX) } else { self.profiles_at },
            // In a large cluster these wait for the next probe, so that an idle node wakes less often.
            if self.is_large() { Time(u64::MAX) } else { self.redial_at.min(self.compare_at) },
            earliest(&self.dial_checks, |dial_check| Some(dial_check.due())),
            self.next_suspicion(),
        ];
        timers.into_iter().min().unwrap_or(self.redial_at)
    }

    /// Finds the neighbours anew when the table says so, and dials those that are new. Of two
    /// nodes the one with the smaller key dials.
    pub(super) fn follow_table(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        let mut new = self.neighbours.follow(self.me, &self.table, self.mesh.members_max);
        if self.complete {
            new.retain(|key| self.me < *key);
            self.dial_all(now, new, out);
        }
    }

    /// Connects a node that has joined. In a large cluster, its neighbours do not know it yet.
    pub(super) fn dial_neighbours(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        let neighbours =
            self.neighbours.all().filter(|key| self.is_large() || self.me < *key).collect();
        self.dial_all(now, neighbours, out);
    }

    fn dial_all(&mut self, now: Time, keys: Vec<P>, out: &mut Vec<Output<P>>) {
        for key in keys {
            let boot = self.table.get(key).map_or(0, Member::boot);
            let connected = self.connections.get(&key).is_some_and(|c| c.boot >= boot);
            if !connected {
                self.dial(now, key, out);
            }
        }
    }

    /// Dials a disconnected neighbour, or a dead member, to detect the end of a partition.
    fn redial(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        self.forget_dials(now);
        let mut apart: Vec<P> =
            self.neighbours.all().filter(|key| !self.is_connected(*key)).collect();
        let turn = self.rng.next_u64() as usize;
        // All members of a large cluster together dial each dead one about once per period.
        let (living, gone) = (self.living_count(), self.table.len() - self.living_count());
        if !self.is_large() || self.rng.below(living as u64) < gone as u64 {
            apart.extend(self.table.gone_from(turn).filter(|key| !self.is_connected(*key)));
        }
        if let Some(key) = self.sample(apart, 1).pop() {
            self.dial(now, key, out);
        }
    }

    /// All updates that describe the state of `key` on this node.
    pub(super) fn updates_about(&self, key: P) -> Vec<Update<P>> {
        let Some(member) = self.table.get(key) else { return Vec::new() };
        let boot = member.boot();
        let incarnation = member.incarnation;
        match member.state {
            State::Dead => return vec![Update { key, boot, status: Status::Dead }],
            State::Left => return vec![Update { key, boot, status: Status::Left }],
            State::Alive | State::Suspect | State::Unreachable => {}
        }
        let address = self.table.address(member).to_owned();
        let status = Status::Alive { incarnation, address, profile: member.profile };
        let accusers = self.suspicions.get(&key).into_iter().flat_map(Suspicion::accusers);
        let suspected = accusers.map(|accuser| Status::Suspect { incarnation, accuser });
        [status].into_iter().chain(suspected).map(|status| Update { key, boot, status }).collect()
    }

    /// At most `count` of `from`, drawn at random.
    pub(super) fn sample(&mut self, mut from: Vec<P>, count: usize) -> Vec<P> {
        let count = count.min(from.len());
        for at in 0..count {
            let rest = (from.len() - at) as u64;
            from.swap(at, at + self.rng.below(rest) as usize);
        }
        from.truncate(count);
        from
    }

    /// At most `count` of the section that are heard.
    pub(super) fn sample_near(&mut self, count: usize) -> Vec<P> {
        sample_responsive(self, count, Neighbours::near)
    }

    /// At most `count` of the other speakers that are heard.
    pub(super) fn sample_far(&mut self, count: usize) -> Vec<P> {
        sample_responsive(self, count, Neighbours::far)
    }

    /// Makes room for one more member; false when all that are known still live.
    pub(super) fn make_room(&mut self) -> bool {
        let remembered = REMEMBERED_MIN.max(4 * self.living_count());
        if self.table.len() < self.config.members_max.min(remembered) {
            return true;
        }
        let end_life =
            self.table.iter().filter(|(key, m)| m.state.is_gone() && !self.is_connected(*key));
        let oldest = end_life.map(|(key, member)| (member.boot(), key)).min();
        oldest.is_some_and(|(_, key)| {
            self.table.remove(key);
            self.side.forget(key);
            true
        })
    }
}

/// Draws blindly first: nearly all neighbours are heard, and looking at each costs more than that.
fn sample_responsive<P: Peer>(
    swim: &mut Swim<P>,
    count: usize,
    side: impl Fn(&Neighbours<P>) -> &[P],
) -> Vec<P> {
    let peers = side(&swim.neighbours);
    let mut rng = swim.rng.clone();
    let mut drawn = Vec::with_capacity(count);
    for _ in 0..DRAWS_MAX {
        let at = rng.below(peers.len() as u64) as usize;
        match peers.get(at) {
            Some(peer) if drawn.len() < count => {
                if !drawn.contains(peer) && swim.is_responsive(*peer) {
                    drawn.push(*peer);
                }
            }
            _ => break,
        }
    }
    let heard = |peer: &P| swim.is_responsive(*peer);
    let rest = drawn.len() < count.min(peers.len());
    let all = rest.then(|| peers.iter().copied().filter(heard).collect());
    swim.rng = rng;
    match all {
        Some(all) => swim.sample(all, count),
        None => drawn,
    }
}
