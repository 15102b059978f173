//! Bearer tokens.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::error::{HttpError, ListenError};
use crate::files::{Reloaded, read_bytes, read_text, refreshed};

/// The failed reloads in a row that revoke the tokens of a file. Fewer are tolerated, because an
/// editor may remove a file before it writes the new one.
const FAILURES_MAX: u32 = 3;
const BEARER: &str = "bearer";
const RULE: &str = "a token consists of ASCII without spaces";

/// Digests, so that the time of a comparison reveals nothing about a token.
type Digests = HashSet<blake3::Hash>;

pub(crate) struct Tokens {
    fixed: Option<blake3::Hash>,
    of_file: Option<Reloaded<Digests>>,
    public_paths: Vec<String>,
}

impl Tokens {
    pub(crate) fn load(
        fixed: Option<&str>,
        file: Option<&Path>,
        public_paths: Vec<String>,
    ) -> Result<Self, ListenError> {
        let fixed = fixed.map(|token| digest(token.trim()).ok_or(ListenError::Token));
        let (fixed, of_file) = (fixed.transpose()?, file.map(follow).transpose()?);
        Ok(Self { fixed, of_file, public_paths })
    }

    pub(crate) fn check<B>(&self, request: &Request<B>) -> Result<(), HttpError> {
        if self.public_paths.iter().any(|path| path == request.uri().path()) {
            return Ok(());
        }
        let message = match bearer(request).map(|token| blake3::hash(token.as_bytes())) {
            Some(digest) if self.contains(digest) => return Ok(()),
            Some(_) => "the token is not valid",
            None if request.headers().contains_key(header::SEC_WEBSOCKET_KEY) => {
                "send the header `Authorization: Bearer TOKEN`, or the protocols `bearer, TOKEN`"
            }
            None => "send the header `Authorization: Bearer TOKEN`",
        };
        Err(HttpError::new(StatusCode::UNAUTHORIZED, message))
    }

    fn contains(&self, digest: blake3::Hash) -> bool {
        self.fixed == Some(digest)
            || self.of_file.as_ref().is_some_and(|digests| digests.read().contains(&digest))
    }
}

pub(crate) async fn require(
    tokens: State<Arc<Tokens>>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Err(error) = tokens.check(&request) {
        return error.into_response();
    }
    let Some((_, others)) = among_protocols(&request) else { return next.run(request).await };
    match HeaderValue::from_str(&others.join(", ")).ok().filter(|others| !others.is_empty()) {
        Some(others) => request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, others),
        None => request.headers_mut().remove(header::SEC_WEBSOCKET_PROTOCOL),
    };
    let mut response = next.run(request).await;
    // A browser gives up unless one of its protocols is chosen.
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let chosen = response.headers_mut().entry(header::SEC_WEBSOCKET_PROTOCOL);
        chosen.or_insert(HeaderValue::from_static(BEARER));
    }
    response
}

fn bearer<B>(request: &Request<B>) -> Option<&str> {
    let Some(value) = request.headers().get(header::AUTHORIZATION) else {
        return among_protocols(request).map(|(token, _)| token);
    };
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case(BEARER).then(|| token.trim())
}

/// A page cannot set the headers of a WebSocket, so it offers the protocols `bearer` and then its token.
/// Returns the token and the other protocols.
fn among_protocols<B>(request: &Request<B>) -> Option<(&str, Vec<&str>)> {
    let offered = request.headers().get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let mut protocols: Vec<&str> = offered.split(',').map(str::trim).collect();
    let place = protocols.iter().position(|protocol| *protocol == BEARER)?;
    let token = *protocols.get(place + 1)?;
    protocols.drain(place..=place + 1);
    Some((token, protocols))
}

/// Reads a file that must be flawless now, and follows its changes.
fn follow(path: &Path) -> Result<Reloaded<Digests>, ListenError> {
    let (digests, bad_lines) = parse(&read_text(path)?);
    if let Some(number) = bad_lines.first() {
        return Err(ListenError::file(path, format!("line {number}: {RULE}")));
    }
    // Later on, an empty file is valid: it revokes the last token.
    if digests.is_empty() {
        return Err(ListenError::file(path, "it has no token; write one on each line"));
    }
    let mut file = TokenFile { path: path.to_owned(), contents: None, failures: 0 };
    Ok(refreshed(digests, move || file.reload()))
}

/// A file of tokens after the start. No flaw in it may keep a removed token valid.
struct TokenFile {
    path: PathBuf,
    /// The digest of the contents that are in use.
    contents: Option<blake3::Hash>,
    failures: u32,
}

impl TokenFile {
    /// Returns the valid tokens if they may have changed.
    fn reload(&mut self) -> Option<Digests> {
        match read_bytes(&self.path) {
            Ok(bytes) => self.accept(&bytes),
            Err(error) => self.fail(&error),
        }
    }

    fn accept(&mut self, bytes: &[u8]) -> Option<Digests> {
        let (path, contents) = (self.path.display(), blake3::hash(bytes));
        if std::mem::take(&mut self.failures) >= FAILURES_MAX {
            tracing::info!(target: "mobula::http", %path, "the file of tokens is in use again");
        }
        if self.contents.replace(contents) == Some(contents) {
            return None;
        }
        let (digests, bad_lines) = parse(&String::from_utf8_lossy(bytes));
        if let Some(first) = bad_lines.first() {
            let count = bad_lines.len();
            tracing::warn!(target: "mobula::http", %path, first, count, "lines are skipped: {RULE}");
        }
        Some(digests)
    }

    fn fail(&mut self, error: &ListenError) -> Option<Digests> {
        self.failures = self.failures.saturating_add(1);
        (self.failures == FAILURES_MAX).then(|| {
            tracing::warn!(target: "mobula::http", %error, "its tokens are revoked until it is back");
            self.contents = None;
            Digests::new()
        })
    }
}

/// Returns the tokens of a text, and the numbers of its malformed lines.
fn parse(text: &str) -> (Digests, Vec<usize>) {
    let (mut digests, mut bad_lines) = (Digests::new(), Vec::new());
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        match digest(line) {
            Some(digest) => digests.extend([digest]),
            None => bad_lines.push(number),
        }
    }
    (digests, bad_lines)
}

fn digest(token: &str) -> Option<blake3::Hash> {
    let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| blake3::hash(token.as_bytes()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_three_failures_in_a_row_revoke_and_only_a_change_is_parsed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tokens");
        let mut file = TokenFile { path: path.clone(), contents: None, failures: 0 };
        let mut reload = || file.reload().map(|digests| digests.len());
        assert_eq!([reload(), reload()], [None, None]);
        fs::write(&path, "a\nb c").unwrap();
        assert_eq!([reload(), reload()], [Some(1), None]);
        fs::remove_file(&path).unwrap();
        assert_eq!([reload(), reload(), reload(), reload()], [None, None, Some(0), None]);
        fs::write(&path, "a\nb c").unwrap();
        assert_eq!(reload(), Some(1));
    }
}
