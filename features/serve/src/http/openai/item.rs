//! What an actor streams in answer to a chat request.

use serde::{Deserialize, Serialize};

/// A part of an answer, for [`Http::openai_items`](crate::Http::openai_items).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ChatItem {
    /// The text of one token. An empty text does not count as one.
    Text(String),
    /// A call of one of the client's tools.
    ToolCall {
        /// The name of the function.
        name: String,
        /// Its arguments, as a JSON object.
        arguments: String,
    },
    /// The numbers of tokens, without which the answer has no `usage`. Send it first, since the route
    /// may end the stream at any text. A later `Usage` replaces it.
    Usage {
        /// The tokens of the prompt.
        prompt_tokens: u32,
        /// The tokens of the answer; `None` lets the route count the items.
        completion_tokens: Option<u32>,
    },
    /// Ends the answer with this reason. A stream that simply ends has the reason `stop`, or
    /// `tool_calls` if it had any.
    End(FinishReason),
}

/// Why an answer has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FinishReason {
    /// It is complete.
    Stop,
    /// It was cut at a limit.
    Length,
    /// It waits for the results of tools.
    ToolCalls,
    /// A filter has left something out.
    ContentFilter,
}
