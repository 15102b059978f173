//! Batches between processes and nodes, as Arrow IPC streams.

use arrow::array::RecordBatch;
use arrow::buffer::Buffer;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use mobula_actors::{Fault, Payload, interchange, wire};
use mobula_resources::store::{ObjectError, ObjectRef, Store};
use serde::{Deserialize, Serialize};

use crate::error::catch_panic;
use crate::limits::INLINE_BYTES_MAX;

/// The form of a batch in a message. `python/mobula/_data/stage.py` knows the first two variants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Encoded {
    Arrow(Payload),
    Failed(Fault),
    Object(ObjectRef),
}

impl Encoded {
    pub(crate) fn of(rows: &RecordBatch) -> Result<Self, Fault> {
        Ok(Self::Arrow(Payload(to_ipc(rows)?.into())))
    }

    /// The form for the receiver of the message that is being serialized. A child process takes
    /// payloads of any size through shared memory, but a message to another node is small.
    pub(crate) fn for_receiver(self) -> Result<Self, Fault> {
        let is_for_process = interchange::is_writing();
        Ok(match self {
            Self::Object(object) if is_for_process => Self::Arrow(Payload(wait(object.get())?)),
            Self::Arrow(Payload(bytes)) if !is_for_process && bytes.len() > INLINE_BYTES_MAX => {
                let store = wire::engine().and_then(|engine| Store::of(&engine));
                Self::Object(wait(store.ok_or(ObjectError::Detached)?.put(bytes))?)
            }
            fitting => fitting,
        })
    }

    pub(crate) fn decode(&self) -> Result<RecordBatch, Fault> {
        let bytes = match self {
            Self::Arrow(payload) => payload.0.clone(),
            Self::Failed(fault) => return Err(fault.clone()),
            Self::Object(object) => wait(object.get())?,
        };
        catch_panic(|| from_ipc(bytes)).map_err(Fault::new)?
    }
}

pub(crate) fn to_ipc(rows: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), rows.schema_ref())?;
    writer.write(rows)?;
    writer.into_inner()
}

/// The columns point into `bytes`, if the stream has a single batch.
pub(crate) fn from_ipc(bytes: Bytes) -> Result<RecordBatch, Fault> {
    let (mut buffer, mut decoder) = (Buffer::from(bytes), StreamDecoder::new());
    let mut batches = Vec::new();
    while !buffer.is_empty() {
        batches.extend(decoder.decode(&mut buffer)?);
    }
    decoder.finish()?;
    let schema = decoder.schema().ok_or_else(|| Fault::new("the batch has no schema"))?;
    Ok(crate::categories::concat(&schema, &batches)?)
}

/// Waits for the object store from synchronous code. Tokio does not allow that on a thread that
/// drives a runtime, as that of a handler does.
fn wait<T: Send>(
    request: impl IntoFuture<Output = Result<T, ObjectError>> + Send,
) -> Result<T, Fault> {
    std::thread::scope(|scope| {
        let waiter = std::thread::Builder::new().spawn_scoped(scope, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(async { request.await })?)
        });
        waiter?.join().map_err(|_| Fault::new("the object store panicked"))?
    })
}
