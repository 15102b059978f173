//! Keys, certificates and rights, with their errors, and the limits and counters of a node's connections.
//! [`cluster`](crate::cluster) shows how they fit together.

pub use mobula_net::{
    Allowlist, AllowlistError, Caps, Certificate, CertificateError, ClusterId, ClusterKey, Counts,
    Denied, Grant, Identity, IdentityError, Invitation, InvitationError, Limits, Membership,
    NetError, Revocations, Rights, Verb,
};
