//! The changes that a handle requests from the controller.

use tokio::sync::{mpsc, oneshot};

use crate::control::version::Version;
use crate::error::ServiceError;

pub(crate) enum Change {
    Update(Version),
    Canary(Version, f64),
    CanaryShare(f64),
    Promote,
    Discard,
    /// The least and the most replicas.
    Scale(usize, usize),
    /// Returns to what the nodes have declared, and waits for nothing.
    #[cfg(feature = "cli")]
    Declare {
        version: Version,
        range: (usize, usize),
        /// Whether the nodes have declared something else before.
        is_deploy: bool,
    },
    Stop,
}

/// Receives the result of a change.
pub(crate) struct Confirmation(oneshot::Sender<Result<(), ServiceError>>);

pub(crate) type Orders = mpsc::Receiver<(Change, Confirmation)>;

/// The sending side of [`Orders`].
#[derive(Clone)]
pub(crate) struct Control(mpsc::Sender<(Change, Confirmation)>);

impl Control {
    pub(crate) fn new() -> (Self, Orders) {
        let (sender, orders) = mpsc::channel(1);
        (Self(sender), orders)
    }

    pub(crate) async fn change(&self, change: Change) -> Result<(), ServiceError> {
        let (sender, result) = oneshot::channel();
        self.0.send((change, Confirmation(sender))).await.map_err(|_| ServiceError::Stopped)?;
        result.await.unwrap_or(Err(ServiceError::Stopped))
    }

    /// Starts the first version, and stops the service if that fails.
    pub(crate) async fn launch(self, version: Version) -> Result<Self, ServiceError> {
        if let Err(error) = self.change(Change::Update(version)).await {
            self.change(Change::Stop).await?;
            return Err(error);
        }
        Ok(self)
    }
}

impl Confirmation {
    pub(crate) fn send(self, result: Result<(), ServiceError>) {
        // The caller need not wait for the result.
        let _ = self.0.send(result);
    }
}
