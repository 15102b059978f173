//! Turns the items of a replica into a completion, whole or in chunks.

use std::time::{Duration, UNIX_EPOCH};

use axum::response::Response;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use mobula_actors::Lost;
use mobula_http::HttpError;
use serde_json::{Value, json};

use super::item::{ChatItem, FinishReason};
use super::request::Output;
use super::stop::StopFilter;
use crate::balance::pool::Outcome;
use crate::balance::stream::ServiceStream;
use crate::error::RequestError;
use crate::http::json_text;

/// A completion that is not streamed ends at this size, in case the model never does.
const WHOLE_BYTES_MAX: usize = 16 << 20;

pub(super) struct Completion<M: Send + 'static, Item> {
    /// `None` after the last item.
    items: Option<ServiceStream<M, Item>>,
    convert: fn(Item) -> ChatItem,
    filter: StopFilter,
    max_tokens: Option<u32>,
    includes_usage: bool,
    tokens: u32,
    tool_calls: usize,
    /// The tokens of the prompt and of the answer, as the replica has reported them.
    usage: Option<(u32, Option<u32>)>,
    /// The fields that all chunks share.
    head: Value,
}

/// What one item adds to the answer.
#[derive(Default)]
struct Piece {
    text: String,
    tool_call: Option<Value>,
    /// Only the last piece has one.
    reason: Option<FinishReason>,
}

impl<M: Send + 'static, Item: Send + 'static> Completion<M, Item> {
    pub(super) fn new(
        model: String,
        output: Output,
        items: ServiceStream<M, Item>,
        convert: fn(Item) -> ChatItem,
    ) -> Self {
        let Output { is_streamed, includes_usage, stops, max_tokens } = output;
        let head = json!({
            "id": format!("chatcmpl-{:016x}", fastrand::u64(..)),
            "object": if is_streamed { "chat.completion.chunk" } else { "chat.completion" },
            "created": unix_time(),
            "model": model,
        });
        Self {
            items: Some(items),
            convert,
            filter: StopFilter::new(stops),
            max_tokens,
            includes_usage,
            tokens: 0,
            tool_calls: 0,
            usage: None,
            head,
        }
    }

    /// Returns the whole answer, for which `timeout` remains.
    pub(super) async fn whole(mut self, timeout: Duration) -> Result<Response, HttpError> {
        let Ok(joined) = tokio::time::timeout(timeout, self.join()).await else {
            self.items.into_iter().for_each(|items| items.end(Outcome::TimedOut));
            return Err(RequestError::Unknown(Lost::Deadline).into());
        };
        let (message, reason) = joined?;
        if let Some(usage) = self.usage() {
            self.head["usage"] = usage;
        }
        Ok(json_text(self.encode("message", &message, Some(reason))))
    }

    pub(super) fn into_chunks(mut self) -> BoxStream<'static, Result<String, HttpError>> {
        let opening = self.encode("delta", &json!({"role": "assistant", "content": ""}), None);
        let chunks = stream::try_unfold(self, |mut this| async move {
            let Some(piece) = this.next_piece().await? else { return Ok::<_, HttpError>(None) };
            Ok(Some((stream::iter(this.chunks_of(piece).map(Ok)), this)))
        });
        stream::iter([Ok(opening)]).chain(chunks.try_flatten()).boxed()
    }

    async fn join(&mut self) -> Result<(Value, FinishReason), HttpError> {
        let (mut content, mut calls, mut reason) = (String::new(), Vec::new(), None);
        while content.len() < WHOLE_BYTES_MAX
            && let Some(piece) = self.next_piece().await?
        {
            content += &piece.text;
            calls.extend(piece.tool_call);
            reason = piece.reason;
        }
        let content = Some(content).filter(|text| !text.is_empty() || calls.is_empty());
        let mut message = json!({"role": "assistant", "content": content});
        if !calls.is_empty() {
            message["tool_calls"] = calls.into();
        }
        Ok((message, reason.unwrap_or(FinishReason::Length)))
    }

    fn chunks_of(&mut self, piece: Piece) -> impl Iterator<Item = String> + use<M, Item> {
        let mut delta = json!({"content": piece.text});
        if let Some(mut call) = piece.tool_call {
            call["index"] = (self.tool_calls - 1).into();
            delta["tool_calls"] = json!([call]);
        }
        let mut chunks = vec![self.encode("delta", &delta, piece.reason)];
        if piece.reason.is_some() {
            if let Some(usage) = self.usage().filter(|_| self.includes_usage) {
                (self.head["choices"], self.head["usage"]) = (json!([]), usage);
                chunks.push(self.head.to_string());
            }
            chunks.push("[DONE]".into());
        }
        chunks.into_iter()
    }

    async fn next_piece(&mut self) -> Result<Option<Piece>, HttpError> {
        while let Some(items) = &mut self.items {
            let natural =
                if self.tool_calls > 0 { FinishReason::ToolCalls } else { FinishReason::Stop };
            let item = items.try_next().await.inspect_err(|_| self.items = None)?;
            let Some(mut piece) = self.take(item.map_or(ChatItem::End(natural), self.convert))
            else {
                continue;
            };
            if piece.reason.is_some() {
                piece.text += &self.filter.flush();
                self.items.take().into_iter().for_each(ServiceStream::finish);
            }
            return Ok(Some(piece));
        }
        Ok(None)
    }

    /// Returns `None` for an item that adds nothing to the message.
    fn take(&mut self, item: ChatItem) -> Option<Piece> {
        match item {
            ChatItem::Text(text) if text.is_empty() => None,
            ChatItem::Text(text) => {
                let (text, has_stopped) = self.filter.push(&text);
                self.tokens += 1;
                let is_full = self.max_tokens.is_some_and(|max| self.tokens >= max);
                let reason = has_stopped.then_some(FinishReason::Stop);
                let reason = reason.or_else(|| is_full.then_some(FinishReason::Length));
                Some(Piece { text, tool_call: None, reason })
            }
            ChatItem::ToolCall { name, arguments } => {
                self.tool_calls += 1;
                let id = format!("call_{:016x}", fastrand::u64(..));
                let function = json!({"name": name, "arguments": arguments});
                let call = json!({"id": id, "type": "function", "function": function});
                Some(Piece { tool_call: Some(call), ..Piece::default() })
            }
            ChatItem::Usage { prompt_tokens, completion_tokens } => {
                self.usage = Some((prompt_tokens, completion_tokens));
                None
            }
            ChatItem::End(reason) => Some(Piece { reason: Some(reason), ..Piece::default() }),
        }
    }

    fn usage(&self) -> Option<Value> {
        let (prompt, completion) = self.usage?;
        let completion = completion.unwrap_or(self.tokens);
        let total = u64::from(prompt) + u64::from(completion);
        Some(
            json!({"prompt_tokens": prompt, "completion_tokens": completion, "total_tokens": total}),
        )
    }

    fn encode(&mut self, field: &str, message: &Value, reason: Option<FinishReason>) -> String {
        self.head["choices"] = json!([{"index": 0, field: message, "finish_reason": reason}]);
        self.head.to_string()
    }
}

pub(super) fn unix_time() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs())
}
