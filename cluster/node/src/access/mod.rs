//! Access control between nodes. A node can act only on its own behalf ([`authority`]), with the required
//! right ([`requests`], [`rights`], [`code`]), within a rate limit ([`rate_limit`]), and until its key is
//! [revoked](crate::members::revocations).

pub(crate) mod authority;
pub(crate) mod code;
pub(crate) mod rate_limit;
pub(crate) mod requests;
pub(crate) mod rights;
