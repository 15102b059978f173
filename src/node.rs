//! A [`Node`], its builder, and what their methods take and return.

#[cfg(feature = "net")]
pub use mobula_node::{
    ActorGroup, ActorGroupSpec, ClaimError, ClusterTree, ClusterTreeError, Drained, Entrance,
    Extension, ExtensionStatus, Gang, GangArgs, GangMsg, Majority, Member, MemberChange,
    MemberChanges, NodeBuilder, NodeConfig, NodeError, NodeStatus, NotReady, Observer,
    ObserverError, OnFenced, Pending, Reservation, ReservationSpec, ReservationStatus,
    RetainedState, RetireError, ShutdownError, Singleton, Standing, Status, StatusTable,
    StatusValue, StoreStatus, Stores, TreeLine, TreeStatus, Trees, Unplaced, WeakNode, limits,
};
pub use mobula_node::{NameEnd, NoNode, Node, Registration, STOP_TIMEOUT, Supervised};
