//! Reading objects.

use std::fmt;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::SpawnBoxed;
use mobula_actors::carrier::BoxFuture;
use tokio::sync::watch;
use tokio::time::timeout;

use super::content::Content;
use super::object::{Address, ObjectId};
use super::spill::OnDisk;
use super::{OBJECT_TIMEOUT_DEFAULT, ObjectError, ObjectRef, Store, child_process};

/// The result for the callers that wait for an object.
type Loaded = Option<Result<Bytes, ObjectError>>;
/// An object that is being loaded into memory.
pub(super) type Loading = watch::Receiver<Loaded>;

/// A read of an object, started by [`ObjectRef::get`]. Await it to get the bytes.
#[must_use = "nothing is read until it is awaited"]
pub struct Get {
    object: ObjectRef,
    timeout: Duration,
}

impl Get {
    pub(super) fn new(object: ObjectRef) -> Self {
        Self { object, timeout: OBJECT_TIMEOUT_DEFAULT }
    }

    /// Limits the time to wait (default [`OBJECT_TIMEOUT_DEFAULT`]). After a timeout the transfer
    /// continues, so a later read can find the object in memory.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl IntoFuture for Get {
    type Output = Result<Bytes, ObjectError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { object, timeout: within } = self;
        Box::pin(async move {
            let store = object.store().ok_or(ObjectError::Detached)?;
            let late = |_| Err(ObjectError::Late(object.id()));
            if let (Some(node), Some(_)) = (store.parent(), object.kept()) {
                return child_process::get(node, &object, within).await;
            }
            timeout(within, store.bytes(object.address())).await.unwrap_or_else(late)
        })
    }
}

impl Store {
    async fn bytes(&self, address: &Address) -> Result<Bytes, ObjectError> {
        let mut loading = match self.find(address) {
            Ok(bytes) => return Ok(bytes),
            Err(loading) => loading,
        };
        // The task that loads it ends without a result only if the node stops.
        let loaded = loading.wait_for(Option::is_some).await.map_err(|_| ObjectError::Stopped)?;
        loaded.clone().unwrap_or(Err(ObjectError::Stopped))
    }

    /// The bytes from memory; otherwise the load in progress, which is started if there is none
    /// (OJ-1).
    fn find(&self, address: &Address) -> Result<Bytes, Loading> {
        let id = address.id;
        let mut state = self.state();
        if let Some(content) = state.catalog.touch(id).and_then(|entry| entry.content.as_ref()) {
            return Ok(content.view());
        }
        if let Some(loading) =
            state.loading.get(&id).filter(|loading| loading.has_changed().is_ok())
        {
            return Err(loading.clone());
        }
        let (told, loading) = watch::channel(None);
        state.loading.insert(id, loading.clone());
        drop(state);
        match self.peers().and_then(|peers| peers.map_now(address)) {
            Some(content) => self.loaded(id, Ok(content), &told),
            None => drop(self.0.runtime.spawn_boxed(self.clone().fetch(address.clone(), told))),
        }
        Err(loading)
    }

    async fn fetch(self, address: Address, told: watch::Sender<Loaded>) {
        self.loaded(address.id, self.load(&address).await, &told);
    }

    fn loaded(
        &self,
        id: ObjectId,
        fetched: Result<Content, ObjectError>,
        told: &watch::Sender<Loaded>,
    ) {
        let mut state = self.state();
        state.loading.remove(&id);
        let (loaded, late) = match fetched {
            Ok(content) => (Ok(content.view()), state.catalog.fill(id, content)),
            Err(why) => (Err(why), None),
        };
        drop(state);
        // It was no longer referenced.
        drop(late);
        self.0.budget.eased();
        told.send_replace(Some(loaded));
    }

    async fn load(&self, address: &Address) -> Result<Content, ObjectError> {
        let copy = self.state().catalog.get(address.id).and_then(|entry| entry.disk.clone());
        if let Some(copy) = copy {
            return self.restored(address, copy).await;
        }
        if address.id.owner == self.0.node {
            return Err(ObjectError::Expired(address.id));
        }
        self.peers().ok_or(ObjectError::Stopped)?.bring(address.clone()).await
    }

    async fn restored(&self, address: &Address, copy: Arc<OnDisk>) -> Result<Content, ObjectError> {
        let id = address.id;
        let mut buffer = match self.allocate(copy.bytes(), OBJECT_TIMEOUT_DEFAULT).await {
            Err(why @ ObjectError::Spill(_)) => return self.change_places(id, copy, why).await,
            buffer => buffer?,
        };
        let reading = self.0.runtime.spawn_blocking(move || {
            copy.read_whole(id, buffer.bytes_mut()).map(|()| buffer.finish())
        });
        reading.await.map_err(|_| ObjectError::Stopped)?
    }
}

impl fmt::Debug for Get {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Get({})", self.object.id())
    }
}
