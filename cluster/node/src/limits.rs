//! Limits and defaults of this crate, by name.

pub use crate::access::authority::EPOCH_LEAP_MAX;
pub use crate::access::rate_limit::{ASKED_BURST, ASKED_PER_SECOND};
pub use crate::extension::running::METRICS_INTERVAL;
pub use crate::groups::roster::GROUP_JOINS_MAX;
pub use crate::hosting::checkpoints::CHECKPOINT_TIMEOUT;
pub use crate::hosting::drain::{MOVING_MAX, NEW_SPEC_TIMEOUT};
pub use crate::hosting::forwarding::WAITED_BYTES_MAX;
pub use crate::hosting::preemption::PREEMPTION_TIMEOUT;
pub use crate::lifecycle::DRAIN_TIMEOUT_DEFAULT;
pub use crate::members::dials::REDIAL_INTERVAL;
pub use crate::members::joining::{FIRST_SEED_DELAY, JOIN_TIMEOUT_DEFAULT};
pub use crate::members::retirement::RETIRE_AFTER_DEFAULT;
pub use crate::monitors::outgoing::WATCHES_MAX;
pub use crate::names::directory::{NAME_COPIES, NAMES_MAX};
pub use crate::names::singleton::SINGLETON_INTERVAL;
pub use crate::objects::broadcast::BROADCAST_BYTES_MIN;
pub use crate::objects::broadcast::sources::BROADCAST_FAN_OUT;
pub use crate::objects::pulls::{PULL_STALL_TIMEOUT, PULLS_PER_NODE_MAX};
pub use crate::observe::status::{OBJECTS_TOLD_MAX, TREE_LOOK_TIMEOUT};
pub use crate::placing::RESERVE_TIMEOUT;
pub use crate::placing::claims::CLAIM_AFTER;
pub use crate::rejoin::{REJOIN_DELAY, REJOIN_SEEDS_MAX};
pub use crate::routing::backlog::BACKLOG_MAX;
pub use crate::routing::calls::CALLS_MAX;
pub use crate::routing::children::{CHILDREN_MAX, WAITING_MAX};
pub use crate::routing::credit::{CREDIT_LINES_MAX, CREDIT_START, CREDIT_WINDOW_MAX};
pub use crate::routing::roots::ORPHAN_GRACE;
pub use crate::routing::routes::ROUTES_MAX;
pub use crate::routing::shapes::{NAME_BYTES_MAX, PROTOCOLS_MAX};
pub use crate::routing::successors::SUCCESSION_TIMEOUT;
pub use crate::supervised::{SUPERVISED_PERIOD, SUPERVISED_RESTARTS};
pub use crate::topics::limits::{
    PRESENCE_ENTRIES_MAX, PRESENCE_ENTRY_BYTES_MAX, TOPIC_BACKLOG_BYTES_MAX, TOPIC_BACKLOG_MAX,
    TOPIC_MESSAGE_BYTES_MAX, TOPIC_MOVE_TIMEOUT, TOPIC_NAME_BYTES_MAX,
};
pub use crate::trees::councils::{COUNCIL_BYTES_MAX, COUNCILS_MAX};
pub use crate::trees::ended::ENDED_TREES_MAX;
pub use crate::trees::handle::TREE_REQUEST_TIMEOUT;
pub use crate::trees::lines::TREE_LINES_MAX;
pub use crate::trees::retained::RETENTION;
pub use crate::trees::root_spawner::STORED_CHILDREN_MAX;
