//! Notices a model server whose engine has stopped, although its health check still passes.
//!
//! Invariant **HG-1**: a server is suspected only when a client has given up on a request, and the server has
//! generated nothing for anybody for a while. Its next output clears it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::limits::MODEL_SILENCE;

pub(super) struct Progress {
    /// The silence that makes a server suspect.
    silence: Duration,
    last_output: Mutex<Instant>,
    is_suspect: watch::Sender<bool>,
    /// It has one receiver for each open request.
    open: watch::Sender<()>,
}

/// A request that makes the server generate, from when it is sent until this is dropped.
pub(super) struct Generation<'a> {
    progress: &'a Progress,
    began: Instant,
    _open: watch::Receiver<()>,
}

impl Progress {
    pub(super) fn new(health_timeout: Duration) -> Self {
        Self {
            silence: MODEL_SILENCE.min(health_timeout / 4),
            last_output: Mutex::new(Instant::now()),
            is_suspect: watch::Sender::new(false),
            open: watch::Sender::new(()),
        }
    }

    pub(super) fn begin(&self) -> Generation<'_> {
        Generation { progress: self, began: Instant::now(), _open: self.open.subscribe() }
    }

    pub(super) fn note_output(&self) {
        *self.last_output.lock() = Instant::now();
        self.is_suspect.send_if_modified(std::mem::take);
    }

    pub(super) fn is_suspect(&self) -> bool {
        *self.is_suspect.borrow()
    }

    /// Returns once the server is not suspected.
    pub(super) async fn cleared(&self) {
        // The sender is a field of this value, so it cannot be gone.
        let _ = self.is_suspect.subscribe().wait_for(|is_suspect| !is_suspect).await;
    }

    /// Returns once a suspected server has no open request that might just be a long one.
    pub(super) async fn has_no_excuse(&self) {
        if self.is_suspect() {
            self.open.closed().await;
        }
    }
}

impl Generation<'_> {
    pub(super) fn note_output(&self) {
        self.progress.note_output();
    }

    /// Notes that the client has left, or that its time is up.
    pub(super) fn abandon(self) {
        let Progress { silence, last_output, is_suspect, .. } = self.progress;
        let last_output = last_output.lock();
        if self.began.max(*last_output).elapsed() >= *silence {
            is_suspect.send_replace(true);
        }
    }
}
