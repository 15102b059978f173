//! Keys, certificates, grants and revocations: which nodes are members of a cluster, and what each
//! of them may do.

pub(crate) mod allowlist;
pub(crate) mod certificate;
pub(crate) mod cluster_key;
pub(crate) mod date;
pub(crate) mod encoding;
pub(crate) mod grant;
pub(crate) mod identity;
pub(crate) mod invitation;
pub(crate) mod membership;
pub(crate) mod revocations;
pub(crate) mod rights;
