//! The topics that `python/mobula/_streams/kafka.py` describes.

use std::sync::Arc;

use mobula_actors::Fault;
use mobula_connectors::{KafkaInput, KafkaOutput, KafkaTokens};
use serde::Deserialize;
use serde_json::json;

use super::process::{Code, decode};
use super::steps::outcome;
use crate::error::Halt;
use crate::time::Millis;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicSpec {
    servers: String,
    topic: String,
    content: Content,
    /// The number of the function for tokens.
    tokens: Option<usize>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Content {
    Values,
    Records,
    Table,
}

impl TopicSpec {
    pub(super) fn input(&self, code: &Arc<Code>) -> KafkaInput {
        let input = KafkaInput::new(&self.servers, &self.topic).tokens(self.tokens(code));
        match self.content {
            Content::Values => input,
            Content::Records => input.records(),
            Content::Table => input.table(),
        }
    }

    pub(super) fn output(&self, code: &Arc<Code>) -> KafkaOutput {
        KafkaOutput::new(&self.servers, &self.topic).tokens(self.tokens(code))
    }

    fn tokens(&self, code: &Arc<Code>) -> Option<KafkaTokens> {
        let (number, code) = (self.tokens?, code.clone());
        Some(KafkaTokens::new(move || {
            let code = code.clone();
            Box::pin(async move {
                token(&code, number).await.map_err(|halt| Fault::new(halt.reason().to_owned()))
            })
        }))
    }
}

/// Tokens last for minutes, so no process is kept for the next token.
async fn token(code: &Code, number: usize) -> Result<(String, Millis), Halt> {
    let process = code.start().await?;
    let mut lines = process.call(number, "token", Vec::new(), &json!({})).await?;
    decode(&outcome(lines.pop().unwrap_or_default())?.map_err(Halt::Transient)?)
}
