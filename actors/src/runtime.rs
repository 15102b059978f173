//! Executes actors: their tasks and threads, the scheduler, alarms and the watchdog.

mod actor_task;
pub(crate) mod alarm;
pub(crate) mod background;
pub(crate) mod clock;
pub(crate) mod departure;
pub(crate) mod launch;
pub(crate) mod message_loop;
pub(crate) mod panics;
pub(crate) mod run;
pub(crate) mod scheduler;
pub(crate) mod threads;
pub(crate) mod watchdog;
