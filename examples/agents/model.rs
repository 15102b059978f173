//! Has a language model write, through a server that speaks OpenAI's API over plain HTTP.

use std::str::FromStr;

use futures::{Stream, TryStreamExt, stream};
use mobula::prelude::*;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines, Take};
use tokio::net::TcpStream;

/// For one step, so that five of them fit into the default budget.
const TOKENS_MAX: u32 = 40;
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

type Body = Lines<BufReader<Take<TcpStream>>>;

#[derive(Clone, Debug)]
pub struct Model {
    address: String,
    prefix: String,
}

impl FromStr for Model {
    type Err = &'static str;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        let rest = url.strip_prefix("http://").filter(|rest| rest.contains(':'));
        let rest = rest.ok_or("expected http://HOST:PORT/v1")?.trim_end_matches('/');
        let (address, prefix) = rest.split_once('/').unwrap_or((rest, "v1"));
        Ok(Self { address: address.into(), prefix: prefix.into() })
    }
}

impl Model {
    /// Streams the words with which the model rewrites a sentence.
    pub fn rewrite(self, sentence: String) -> impl Stream<Item = Result<String, Fault>> {
        let address = self.address.clone();
        stream::once(self.complete(format!("Rewrite this sentence: {sentence}")))
            .map_ok(|events| stream::try_unfold((Some(events), String::new()), next_word))
            .try_flatten()
            .map_err(move |fault| Fault::new(format!("the model at {address}: {fault}")))
    }

    async fn complete(self, prompt: String) -> Result<Body, Fault> {
        let models: Value = rest(self.request("GET", "models", "").await?).await?.parse()?;
        let request = json!({
            "model": models["data"][0]["id"],
            "messages": [{"role": "user", "content": prompt}],
            "max_tokens": TOKENS_MAX,
            "stream": true,
        });
        self.request("POST", "chat/completions", &request.to_string()).await
    }

    /// Uses HTTP/1.0, in which the body is simply the rest of the connection.
    async fn request(&self, method: &str, path: &str, body: &str) -> Result<Body, Fault> {
        let (Self { address, prefix }, length) = (self, body.len());
        let request = format!(
            "{method} /{prefix}/{path} HTTP/1.0\r\nhost: {address}\r\n\
             content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut lines = BufReader::new(stream.take(RESPONSE_BYTES_MAX)).lines();
        let status = lines.next_line().await?.unwrap_or_default();
        while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
        match status.split(' ').nth(1) {
            Some("200") => Ok(lines),
            _ => Err(Fault::new(format!("{status}: {}", rest(lines).await?))),
        }
    }
}

/// The events that are still to come, and the text that has not been passed on.
type Unread = (Option<Body>, String);

/// A word can span several tokens, so it is complete only when a space follows.
async fn next_word((mut events, mut text): Unread) -> Result<Option<(String, Unread)>, Fault> {
    loop {
        if let Some((word, rest)) = text.trim_start().split_once(char::is_whitespace) {
            return Ok(Some((word.into(), (events, rest.into()))));
        }
        let Some(body) = &mut events else { return Ok(None) };
        let token = next_token(body).await?;
        text += token.as_deref().unwrap_or(" ");
        events = token.and(events);
    }
}

async fn next_token(events: &mut Body) -> Result<Option<String>, Fault> {
    while let Some(line) = events.next_line().await? {
        let chunk: Value = match line.strip_prefix("data:").map(str::trim) {
            None => continue,
            Some("[DONE]") => return Ok(None),
            Some(data) => data.parse()?,
        };
        if let Some(message) = chunk["error"]["message"].as_str() {
            return Err(Fault::new(message));
        }
        return Ok(Some(chunk["choices"][0]["delta"]["content"].as_str().unwrap_or("").to_owned()));
    }
    Err(Fault::new("the connection closed before the answer was complete"))
}

async fn rest(body: Body) -> std::io::Result<String> {
    let mut text = String::new();
    body.into_inner().read_to_string(&mut text).await?;
    Ok(text)
}
