//! Sentence embeddings by ONNX Runtime.

mod encoder;
mod hub;
mod runtime;

use arrow::array::RecordBatch;
use arrow::datatypes::{Fields, Schema};
use mobula_actors::{Actor, Context, Fault, Reply, Run, Spec, kind, protocol};
use serde::{Deserialize, Serialize};

use self::encoder::Encoder;
use crate::batch::Batch;
use crate::output::MODEL_KEY;

const COLUMN: &str = "embedding";

/// An actor that adds the column `embedding` to a batch: for each text, the mean of a transformer's
/// token vectors, scaled to length 1. A null text has a null embedding.
///
/// It loads the library of ONNX Runtime from `ORT_DYLIB_PATH`, from the package `onnxruntime` of
/// `python3`, or from the system. It uses a GPU if that library supports CUDA, and otherwise one core.
/// It starts only if `ORT_DISABLE_TELEMETRY=1` is set, without which the library reports its use.
#[derive(Debug)]
pub struct Embedder {
    encoder: Encoder,
    column: String,
    /// What decides its vectors.
    version: String,
}
kind!(Embedder = "mobula.data.embedder");

/// The messages of an [`Embedder`].
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EmbedderMsg {
    /// Returns the batch with its embeddings.
    Embed(Batch, Reply<Batch>),
}
protocol!(EmbedderMsg = "mobula.data.embedder/1");

/// The model of an [`Embedder`], and how it is applied.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[must_use]
pub struct Model {
    name: String,
    column: String,
    tokens_max: usize,
}

impl Model {
    /// A folder or a repository of the Hugging Face hub, with `tokenizer.json` and `onnx/model.onnx`.
    /// The owner of a repository is `Xenova` unless the name has one.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), column: "text".into(), tokens_max: 256 }
    }

    /// Sets the column with the texts (default `text`).
    pub fn column(self, column: impl Into<String>) -> Self {
        Self { column: column.into(), ..self }
    }

    /// Sets the number of tokens after which a text is cut off (default 256, at least 8).
    pub fn tokens_max(self, tokens_max: usize) -> Self {
        Self { tokens_max: tokens_max.max(8), ..self }
    }
}

impl From<&str> for Model {
    fn from(name: &str) -> Self {
        Self::new(name)
    }
}

impl Embedder {
    /// Describes an embedder with this model.
    pub fn spec(model: impl Into<Model>) -> Spec<Self> {
        <Self as Actor>::spec(model.into()).start_timeout(crate::limits::START_TIMEOUT)
    }

    fn embed(&mut self, batch: &Batch) -> Result<Batch, Fault> {
        let batch = batch.with_column(COLUMN, self.encoder.encode(&batch.texts(&self.column)?)?)?;
        let rows = batch.arrow()?;
        let fields = rows.schema_ref().fields().iter().map(|field| match field.as_ref().clone() {
            field if field.name() != COLUMN => field,
            field => field.with_metadata([(MODEL_KEY, &self.version)]),
        });
        let schema = Schema::new(fields.collect::<Fields>());
        Ok(RecordBatch::try_new(schema.into(), rows.columns().to_vec())?.into())
    }
}

impl Actor for Embedder {
    type Args = Model;
    type Msg = EmbedderMsg;
    const RUN: Run = Run::Blocking;

    async fn start(model: Model, context: &mut Context<Self>) -> Result<Self, Fault> {
        let environment = runtime::environment()?;
        let files = hub::files(&model.name).await?;
        let session = runtime::session(&environment, &files.weights, context.device())?;
        let Model { column, tokens_max, .. } = model;
        let version = format!("{:.12} with {tokens_max} tokens of `{column}`", files.digest()?);
        Ok(Self { encoder: Encoder::new(session, &files.tokenizer, tokens_max)?, column, version })
    }

    async fn handle(&mut self, message: EmbedderMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        let EmbedderMsg::Embed(batch, reply) = message;
        reply.send(self.embed(&batch).into());
        Ok(())
    }
}
