//! Encoded arguments and results.

use std::any::{Any, type_name};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::Wire;
use mobula_actors::wire::{why_unreadable, why_unwritable};
use mobula_resources::store::{ObjectError, ObjectRef, SMALL_BYTES_MAX, Secret, Store};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::error::TaskError;
use crate::limits::READ_TIMEOUT;

/// The pause before an unreachable object is read again.
const READ_PAUSE: Duration = Duration::from_millis(200);

/// An encoded argument or result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Value {
    pub(crate) data: Data,
    /// The results and actors that the data refers to.
    pub(crate) tokens: Vec<Token>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Data {
    Inline(Bytes),
    Object(ObjectRef),
}

/// A reference to a result or an actor that is valid on every node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Token {
    /// An empty object of the owner. Its leases keep the referent alive.
    pub(crate) anchor: ObjectRef,
    pub(crate) secret: Secret,
}

impl Value {
    pub(crate) fn inline(bytes: impl Into<Bytes>) -> Self {
        Data::Inline(bytes.into()).into()
    }

    /// Keeps small data in the value, and puts larger data into the store.
    pub(crate) async fn store(store: &Store, bytes: Bytes) -> Result<Self, TaskError> {
        if bytes.len() <= SMALL_BYTES_MAX {
            return Ok(Self::inline(bytes));
        }
        Ok(Data::Object(store.put(bytes).await?).into())
    }

    pub(crate) fn object(&self) -> Option<&ObjectRef> {
        match &self.data {
            Data::Inline(_) => None,
            Data::Object(object) => Some(object),
        }
    }

    /// Whether it stands for several results, which are its tokens.
    pub(crate) fn has_parts(&self) -> bool {
        !self.tokens.is_empty() && matches!(&self.data, Data::Inline(bytes) if bytes.is_empty())
    }

    pub(crate) fn inline_bytes(&self) -> usize {
        match &self.data {
            Data::Inline(bytes) => bytes.len(),
            Data::Object(_) => 0,
        }
    }

    /// Reads the data. An unreachable owner is waited for until it answers or is declared dead.
    pub(crate) async fn read(&self) -> Result<Bytes, ObjectError> {
        match &self.data {
            Data::Inline(bytes) => Ok(bytes.clone()),
            Data::Object(object) => Box::pin(read_object(object)).await,
        }
    }
}

impl From<Data> for Value {
    fn from(data: Data) -> Self {
        Self { data, tokens: Vec::new() }
    }
}

/// Whether the object is gone, as opposed to a lack of memory or rights on the reader's side.
pub(crate) fn is_loss(error: &ObjectError) -> bool {
    matches!(
        error,
        ObjectError::OwnerDied { .. }
            | ObjectError::Expired(_)
            | ObjectError::Damaged { .. }
            | ObjectError::Unreachable { .. }
    )
}

/// Encodes with postcard. `Bytes` are their own encoding, so that any object can stand for them.
pub(crate) fn encode<T: Wire>(value: T) -> Result<Bytes, TaskError> {
    if let Some(bytes) = (&value as &dyn Any).downcast_ref::<Bytes>() {
        return Ok(bytes.clone());
    }
    postcard::to_vec(&value).map(Bytes::from).map_err(why_unwritable).map_err(|why| {
        TaskError::Encoding(format!(
            "cannot encode {}: {why}; values of placed tasks cannot contain references or replies",
            type_name::<T>()
        ))
    })
}

pub(crate) fn decode<T: Wire>(bytes: &Bytes) -> Result<T, TaskError> {
    let raw: &mut dyn Any = &mut Some(bytes.clone());
    if let Some(value) = raw.downcast_mut::<Option<T>>().and_then(Option::take) {
        return Ok(value);
    }
    let why = match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => return Ok(value),
        Ok((_, rest)) => format!("{} bytes are left over", rest.len()),
        Err(why) => why_unreadable(why).to_owned(),
    };
    Err(TaskError::Encoding(format!(
        "cannot decode {}: {why}; change the version in a task's name when its types change",
        type_name::<T>()
    )))
}

async fn read_object(object: &ObjectRef) -> Result<Bytes, ObjectError> {
    let deadline = Instant::now() + READ_TIMEOUT;
    loop {
        match object.get().timeout(READ_TIMEOUT).await {
            Err(ObjectError::Unreachable { .. }) if Instant::now() < deadline => {
                sleep(READ_PAUSE).await;
            }
            read => return read,
        }
    }
}
