//! Publishes the profile of this node and requests those of the others (see `profile`).

use super::message::{Body, FRAME_BYTES_MAX, encoded_bytes, plain};
use super::profile::ProfileId;
use super::swim::Swim;
use super::{Event, Output, Peer, Record};
use crate::machine::Time;

impl<P: Peer> Swim<P> {
    pub(super) fn publish_profile(&mut self, record: &Record) {
        self.mesh.note(record);
        let hash = self.profiles.insert_own(record);
        let Some(own) = self.table.get(self.me).map(|member| member.profile) else { return };
        if self.set_profile(self.me, own.next(hash, record.draining)) {
            self.unsent.extend(self.updates_about(self.me));
        }
    }

    /// Stores the profile of a member if it is newer, and returns whether it was.
    pub(super) fn set_profile(&mut self, key: P, profile: ProfileId) -> bool {
        if self.table.get(key).is_none_or(|member| member.profile >= profile) {
            return false;
        }
        self.table.change(key, |member| member.profile = profile);
        self.profiles.require(profile.hash());
        if self.profiles.len() > 2 * self.table.len() {
            self.forget_unused_profiles();
        }
        true
    }

    /// Requests the profiles that the last frame of `from` has named for the first time.
    pub(super) fn request_new_profiles(&mut self, from: P, out: &mut Vec<Output<P>>) {
        let hashes = self.profiles.take_unrequested();
        if !hashes.is_empty() {
            out.push(plain(from, Body::AskProfiles(hashes)));
        }
    }

    /// Asks random neighbours for the profiles that are still missing.
    pub(super) fn request_missing_profiles(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        if self.profiles.is_complete() || now < self.profiles_at {
            return;
        }
        self.profiles_at = now.after(self.config.exchange_period);
        self.forget_unused_profiles();
        for to in self.sample_near(1).into_iter().chain(self.sample_far(1)) {
            out.push(plain(to, Body::AskProfiles(self.profiles.some_missing(&mut self.rng))));
        }
    }

    pub(super) fn send_profiles(&self, to: P, hashes: &[u64], out: &mut Vec<Output<P>>) {
        let mut bytes = 0;
        let fits = |profile: &&Record| {
            bytes += encoded_bytes(profile);
            bytes <= FRAME_BYTES_MAX / 2
        };
        let known = hashes.iter().filter_map(|hash| self.profiles.get(*hash));
        let profiles: Vec<Record> = known.take_while(fits).cloned().collect();
        if !profiles.is_empty() {
            out.push(plain(to, Body::Profiles(profiles)));
        }
    }

    pub(super) fn receive_profiles(&mut self, profiles: Vec<Record>, out: &mut Vec<Output<P>>) {
        profiles.iter().for_each(|profile| self.mesh.note(profile));
        let new: Vec<u64> =
            profiles.into_iter().filter_map(|each| self.profiles.insert(each)).collect();
        if self.is_large() {
            self.announce_profiles(|hash| new.contains(&hash), out);
        }
    }

    /// Profiles stand in for records only in a large cluster. Announces the profiles that have come
    /// before it became one, because the records of their members may never follow (GP-2).
    pub(super) fn follow_size(&mut self, out: &mut Vec<Output<P>>) {
        let is_large = self.is_large();
        if !std::mem::replace(&mut self.was_large, is_large) && is_large {
            self.announce_profiles(|hash| self.profiles.get(hash).is_some(), out);
        }
    }

    fn announce_profiles(&self, is_news: impl Fn(u64) -> bool, out: &mut Vec<Output<P>>) {
        let living = self.table.iter().filter(|(_, member)| !member.state.is_gone());
        for (key, member) in living.filter(|(_, member)| is_news(member.profile.hash())) {
            out.push(Output::Event(Event::RecordChanged { key, boot: member.boot() }));
        }
    }

    fn forget_unused_profiles(&mut self) {
        let living = self.table.iter().filter(|(_, member)| !member.state.is_gone());
        self.profiles.retain(&living.map(|(_, member)| member.profile.hash()).collect());
    }
}
