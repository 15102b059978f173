//! Rights: what a member may request from other members.
//!
//! - **RG-1** A request without the matching right is refused, and the refusal names the missing
//!   right.
//! - **RG-2** Rights that are within others permit nothing that the others do not.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::limits::{GRANT_KINDS_MAX, KIND_BYTES_MAX};

/// A kind of request that one member can make to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Verb {
    /// Start actors on the other node, of the granted kinds and within the granted limits.
    Start,
    /// Stop actors that it has a reference to.
    End,
    /// Send messages to actors.
    Message,
    /// Monitor actors, that is, be notified when they end.
    Watch,
    /// Look up the current node of an actor that the other node supervises.
    Locate,
    /// Register names and join groups.
    Name,
    /// Look up names and groups.
    Find,
    /// Send checkpoints of the actors that it hosts.
    Checkpoint,
    /// List the members that the other node knows.
    Members,
    /// Read objects in the other node's store, and have copies of its own objects kept there.
    Objects,
}

/// Upper limits per resource; `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caps {
    /// Thousandths of a core.
    pub cpu_milli: Option<u64>,
    /// Bytes of main memory.
    pub memory_bytes: Option<u64>,
    /// Thousandths of one device's compute.
    pub gpu_milli: Option<u64>,
    /// Bytes of device memory.
    pub vram_bytes: Option<u64>,
    /// Number of actors.
    pub actors: Option<u64>,
}

/// The names of the resources, in the order of the fields of [`Caps`].
const RESOURCES: [&str; 5] = ["cpu-milli", "memory", "gpu-milli", "vram", "actors"];

/// What a member may request from each other member.
///
/// # Examples
///
/// ```
/// # mod mobula { pub use mobula_net as net; }
/// use mobula::net::{Caps, Rights, Verb};
///
/// let caps = Caps { actors: Some(2), ..Caps::default() };
/// let rights = Rights::of([Verb::Start]).kinds(["shop.cart"]).caps(caps);
/// assert!(rights.may(Verb::Start).is_ok() && rights.may(Verb::Message).is_err());
///
/// // CPU, memory, GPU, device memory, and the number of actors.
/// assert!(rights.may_start("shop.cart", &[0, 0, 0, 0, 2]).is_ok());
/// assert!(rights.may_start("shop.cart", &[0, 0, 0, 0, 3]).is_err());
/// assert!(rights.may_start("shop.till", &[0, 0, 0, 0, 1]).is_err());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    verbs: BTreeSet<Verb>,
    /// The kinds that it may start; `None` means all that the node hosts.
    kinds: Option<BTreeSet<String>>,
    /// Limits for all actors together that it has started on one node.
    caps: Caps,
}

/// Why a request was refused: the member lacks a right. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Denied {
    /// The right for this kind of request is missing.
    #[error("the member lacks the right `{0}`: add it to its certificate or to a grant")]
    Verb(Verb),
    /// It may start actors, but none of this kind.
    #[error("the member may start actors, but not of kind {0:?}: add the kind to its rights")]
    Kind(String),
    /// It may start actors of this kind, but would exceed a limit.
    #[error("the member would use {asked} of {resource}, but is limited to {granted} on each node")]
    Cap {
        /// The resource, as the command `mobula` names it.
        resource: String,
        /// The amount requested, including what it already uses.
        asked: u64,
        /// The limit.
        granted: u64,
    },
}

impl Verb {
    /// Every verb.
    pub const ALL: [Self; 10] = [
        Self::Start,
        Self::End,
        Self::Message,
        Self::Watch,
        Self::Locate,
        Self::Name,
        Self::Find,
        Self::Checkpoint,
        Self::Members,
        Self::Objects,
    ];

    /// Parses the name of a verb, as `Display` writes it.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.word() == word)
    }

    /// Its bit in a bit set.
    pub(crate) fn bit(self) -> u16 {
        1_u16.checked_shl(self as u32).unwrap_or(0)
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::End => "end",
            Self::Message => "message",
            Self::Watch => "watch",
            Self::Locate => "locate",
            Self::Name => "name",
            Self::Find => "find",
            Self::Checkpoint => "checkpoint",
            Self::Members => "members",
            Self::Objects => "objects",
        }
    }
}

impl Caps {
    /// The limits, in the order of the fields.
    #[doc(hidden)]
    pub fn each(&self) -> [Option<u64>; 5] {
        [self.cpu_milli, self.memory_bytes, self.gpu_milli, self.vram_bytes, self.actors]
    }
}

impl Rights {
    /// The kind of the actors that run code sent by the member, such as Python functions. Rights that
    /// lack any verb include it only if [`kinds`](Self::kinds) names it. It also covers the kinds whose names
    /// begin with `mobula.code.`, such as jobs.
    pub const CODE: &'static str = "code";

    /// All rights, without limits.
    #[must_use]
    pub fn all() -> Self {
        Self::of(Verb::ALL)
    }

    /// The rights for these kinds of requests, for every hosted kind and without limits.
    #[must_use]
    pub fn of(verbs: impl IntoIterator<Item = Verb>) -> Self {
        Self { verbs: verbs.into_iter().collect(), kinds: None, caps: Caps::default() }
    }

    /// Restricts the actors that may be started to these kinds.
    #[must_use]
    pub fn kinds<S: Into<String>>(mut self, kinds: impl IntoIterator<Item = S>) -> Self {
        self.kinds = Some(kinds.into_iter().map(Into::into).collect());
        self
    }

    /// Limits the resources that the member's actors may use on each node.
    #[must_use]
    pub fn caps(mut self, caps: Caps) -> Self {
        self.caps = caps;
        self
    }

    /// Checks that `verb` is granted.
    ///
    /// # Errors
    /// [`Denied::Verb`].
    pub fn may(&self, verb: Verb) -> Result<(), Denied> {
        self.verbs.contains(&verb).ok_or(Denied::Verb(verb))
    }

    /// Checks that an actor of this kind may be started. `amounts` is what all actors of the member
    /// would then use on the node, in the order of the fields of [`Caps`].
    ///
    /// # Errors
    /// [`Denied`].
    pub fn may_start(&self, kind: &str, amounts: &[u64; 5]) -> Result<(), Denied> {
        self.may(Verb::Start)?;
        // The bundle of a reservation only holds resources, as an actor of any kind could.
        if !self.includes(kind) && kind != "mobula.bundle" {
            return Err(Denied::Kind(kind.to_owned()));
        }
        let amounts = RESOURCES.iter().zip(amounts).zip(self.caps.each());
        for ((resource, &asked), granted) in amounts {
            if let Some(granted) = granted.filter(|granted| asked > *granted) {
                return Err(Denied::Cap { resource: (*resource).to_owned(), asked, granted });
            }
        }
        Ok(())
    }

    /// Whether any resource is limited, so that usage has to be tracked.
    #[must_use]
    pub fn has_caps(&self) -> bool {
        self.caps != Caps::default()
    }

    /// Whether these rights permit nothing that `wider` does not (RG-2).
    pub(crate) fn is_within(&self, wider: &Self) -> bool {
        let kinds = match (&self.kinds, &wider.kinds) {
            (_, None) => wider.includes(Self::CODE) || !self.includes(Self::CODE),
            (None, Some(_)) => false,
            (Some(mine), Some(theirs)) => mine.is_subset(theirs),
        };
        let caps = self.caps.each().into_iter().zip(wider.caps.each());
        let within = |(mine, theirs): (Option<u64>, Option<u64>)| {
            theirs.is_none_or(|theirs| mine.is_some_and(|mine| mine <= theirs))
        };
        self.verbs.is_subset(&wider.verbs) && kinds && caps.into_iter().all(within)
    }

    /// Whether the names of the kinds are few and short enough to fit into a certificate.
    pub(crate) fn is_short(&self) -> bool {
        let kinds = self.kinds.iter().flatten();
        kinds.clone().count() <= GRANT_KINDS_MAX
            && kinds.into_iter().all(|kind| kind.len() <= KIND_BYTES_MAX)
    }

    pub(crate) fn bits(&self) -> u16 {
        self.verbs.iter().fold(0, |bits, verb| bits | verb.bit())
    }

    fn includes(&self, kind: &str) -> bool {
        let kind = if kind.starts_with("mobula.code.") { Self::CODE } else { kind };
        match &self.kinds {
            Some(kinds) => kinds.contains(kind),
            None => kind != Self::CODE || self.verbs.len() == Verb::ALL.len(),
        }
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// One line: `everything`, or `start, message; kinds a, b; actors 7`.
impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::all() {
            return f.write_str("everything");
        }
        let verbs: Vec<&str> = self.verbs.iter().map(|verb| verb.word()).collect();
        f.write_str(if verbs.is_empty() { "nothing" } else { "" })?;
        f.write_str(&verbs.join(", "))?;
        if let Some(kinds) = &self.kinds {
            // Names from other nodes are escaped.
            let kinds: Vec<_> = kinds.iter().map(|kind| kind.escape_debug().to_string()).collect();
            write!(f, "; kinds {}", kinds.join(", "))?;
        }
        for (resource, cap) in RESOURCES.iter().zip(self.caps.each()) {
            if let Some(cap) = cap {
                write!(f, "; {resource} {cap}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caps(actors: u64) -> Caps {
        Caps { actors: Some(actors), ..Caps::default() }
    }

    #[test]
    fn what_is_missing_is_named() {
        // RG-1
        let rights = Rights::of([Verb::Start]).kinds(["a"]).caps(caps(2));
        assert_eq!(rights.may_start("a", &[9, 9, 9, 9, 2]), Ok(()));
        let refused = rights.may_start("b", &[0; 5]).unwrap_err();
        assert_eq!(refused, Denied::Kind("b".into()));
        let refused = rights.may_start("a", &[0, 0, 0, 0, 3]).unwrap_err().to_string();
        assert!(refused.contains("3 of actors") && refused.contains("to 2 on"), "{refused}");
        let refused = rights.may(Verb::Watch).unwrap_err().to_string();
        assert!(refused.contains("`watch`"), "{refused}");
        assert!(Rights::of([]).may_start("a", &[0; 5]).is_err());
    }

    #[test]
    fn only_what_permits_less_stands_within() {
        // RG-2
        let wide = Rights::of([Verb::Start, Verb::End]).kinds(["a", "b"]).caps(caps(9));
        let within = [
            wide.clone(),
            Rights::of([Verb::End]).kinds(["a", "b"]).caps(caps(9)),
            wide.clone().kinds(["a"]),
            wide.clone().caps(Caps { cpu_milli: Some(1), ..caps(8) }),
        ];
        let beyond = [
            Rights::all(),
            Rights { kinds: None, ..wide.clone() },
            wide.clone().kinds(["a", "c"]),
            wide.clone().caps(caps(10)),
            wide.clone().caps(Caps::default()),
            Rights { verbs: Verb::ALL.into(), ..wide.clone() },
        ];
        for rights in within {
            assert!(rights.is_within(&wide) && rights.is_within(&Rights::all()), "{rights}");
        }
        for rights in beyond {
            assert!(!rights.is_within(&wide), "{rights}");
        }
    }

    #[test]
    fn verbs_are_read_as_they_are_shown() {
        for verb in Verb::ALL {
            assert_eq!(Verb::parse(&verb.to_string()), Some(verb));
        }
        assert_eq!(
            Verb::ALL.iter().fold(0, |bits, verb| bits | verb.bit()),
            (1 << Verb::ALL.len()) - 1
        );
        assert_eq!(Verb::parse("everything"), None);
        assert_eq!(Rights::all().to_string(), "everything");
        let some = Rights::of([Verb::End, Verb::Start]).kinds(["a"]).caps(caps(7));
        assert_eq!(some.to_string(), "start, end; kinds a; actors 7");
    }
}
