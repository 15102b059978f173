//! Keeps the panics that an example provokes off the terminal, where they would bury real ones.

use std::panic;

pub fn hide(message: &'static str) {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if info.payload_as_str() != Some(message) {
            report(info);
        }
    }));
}
