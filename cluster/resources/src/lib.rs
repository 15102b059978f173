//! What a node shares out: [`store`] has objects in shared memory, [`process`] actors in child
//! processes, [`device`] the memory and arithmetic of GPUs.

#[cfg(feature = "device")]
pub mod device;
#[cfg(feature = "process")]
pub mod process;
pub mod store;
