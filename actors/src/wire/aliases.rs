//! The other names of the variants and fields of a protocol. Internal: no promise of stability.
//!
//! A waiting message is written again when its actor moves, under the names of the node that holds it. The next
//! node may only know the names under which it had arrived. So the aliases of the type travel with such messages.

use std::collections::BTreeSet;

use scoped_tls::scoped_thread_local;
use serde::{Deserialize, Serialize};

use super::named::{Label, renamed};
use super::trial::Trial;

/// Pairs of a name that a type writes, and another that it takes for the same thing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aliases(Vec<(String, String)>);

scoped_thread_local!(static OF_WRITER: Aliases);

impl Aliases {
    pub(super) const NONE: &'static Self = &Self(Vec::new());

    /// Whether the type has one name for everything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs `decode` for values whose writer has these aliases.
    pub fn apply<R>(&self, decode: impl FnOnce() -> R) -> R {
        OF_WRITER.set(self, decode)
    }

    /// Shows `read` the aliases that apply.
    pub(super) fn with_current<R>(read: impl FnOnce(&Self) -> R) -> R {
        if OF_WRITER.is_set() { OF_WRITER.with(read) } else { read(Self::NONE) }
    }

    /// Returns `name`, unless only one of its aliases is `among` the names that the reader takes.
    #[inline]
    pub(super) fn known_name<'a>(&self, name: &'a str, among: &[&'static str]) -> &'a str {
        if self.is_empty() || among.contains(&name) {
            return name;
        }
        let mut aliases = self.0.iter().filter(|(own, _)| own == name);
        let known = aliases.find_map(|(_, alias)| among.iter().find(|known| *known == alias));
        known.map_or(name, |known| known)
    }

    /// Finds the aliases in made-up values. Serde lists them among the other names, without saying to which
    /// they belong, so each name that is never written is tried in the place of the others.
    pub(super) fn find(trial: &Trial<'_>, samples: &[Vec<u8>]) -> Self {
        let labels = Vec::from_iter(samples.iter().map(|sample| trial.labels(sample)));
        let written = BTreeSet::from_iter(labels.iter().flatten().map(|it| (it.among, it.name)));
        let (mut tried, mut pairs) = (BTreeSet::new(), BTreeSet::new());
        for (sample, labels) in samples.iter().zip(&labels) {
            for &Label { name, at, among } in labels {
                for &alias in among.iter().filter(|other| !written.contains(&(among, **other))) {
                    if tried.insert((among, name, alias))
                        && let Some(result) = trial.rewrite(&renamed(sample, at, alias))
                        && Some(result) == trial.rewrite(sample)
                    {
                        pairs.insert((name, alias));
                    }
                }
            }
        }
        // A reader cannot tell to which type a pair belongs, so it must not join two fields of another.
        pairs.retain(|(name, alias)| {
            !written.iter().any(|(among, it)| it == name && written.contains(&(*among, *alias)))
        });
        Self(pairs.into_iter().map(|(name, alias)| (name.into(), alias.into())).collect())
    }
}
