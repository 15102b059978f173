//! What surrounds the actors: flags, processes, load, kills, the oracle and the report.

pub mod chaos;
pub mod crew;
pub mod flags;
pub mod load;
pub mod oracle;
pub mod pipeline;
pub mod progress;
pub mod report;
