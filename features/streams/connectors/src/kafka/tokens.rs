//! The tokens for SASL's mechanism OAUTHBEARER.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, thread};

use mobula_actors::Fault;
use parking_lot::Mutex;
use rdkafka::client::OAuthToken;
use tokio::runtime;
use tokio::time::timeout;

use super::now;
use crate::Outcome;

/// How long the function may take for one token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);

type Function = dyn Fn() -> Outcome<'static, (String, i64)> + Send + Sync;

/// A function that returns tokens. All clients share its latest token for half of that token's life.
#[derive(Clone)]
pub struct KafkaTokens {
    function: Arc<Function>,
    latest: Arc<Mutex<Option<Token>>>,
}

struct Token {
    value: String,
    expires_at: i64,
    replace_at: i64,
}

impl KafkaTokens {
    /// Takes a function that returns a token and its expiry in Unix milliseconds.
    pub fn new(
        function: impl Fn() -> Outcome<'static, (String, i64)> + Send + Sync + 'static,
    ) -> Self {
        Self { function: Arc::new(function), latest: Arc::default() }
    }

    /// Returns a valid token, and may block its thread for that.
    pub(super) fn current(&self) -> Result<OAuthToken, Fault> {
        let mut latest = self.latest.lock();
        let token = match latest.take().filter(|token| now() < token.replace_at) {
            Some(token) => token,
            None => self.obtain().map_err(|why| {
                Fault::new(format!("the function for its tokens has failed: {why}"))
            })?,
        };
        let token = latest.insert(token);
        Ok(OAuthToken {
            token: token.value.clone(),
            // The broker takes the principal from the token.
            principal_name: "mobula".into(),
            lifetime_ms: token.expires_at,
        })
    }

    /// Makes the next client ask for a new token, because a broker has refused one.
    pub(super) fn forget(&self) {
        *self.latest.lock() = None;
    }

    fn obtain(&self) -> Result<Token, Fault> {
        // librdkafka asks from within a call that blocks, so the runtime of this thread cannot help.
        let (value, expires_at) = thread::scope(|scope| {
            let builder = thread::Builder::new().name("kafka-token".into());
            let result = builder.spawn_scoped(scope, || self.call())?.join();
            result.map_err(|_| Fault::new("it has panicked"))?
        })?;
        let now = now();
        if expires_at <= now {
            return Err(Fault::new(format!(
                "its token has expired at {expires_at}: return the expiry in milliseconds since 1970"
            )));
        }
        // librdkafka would overflow when it converts a later time to microseconds.
        let expires_at = expires_at.min(i64::MAX / 2_000);
        Ok(Token { value, expires_at, replace_at: now.midpoint(expires_at) })
    }

    fn call(&self) -> Result<(String, i64), Fault> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async { timeout(TOKEN_TIMEOUT, (self.function)()).await });
        runtime.shutdown_background();
        result.map_err(|_| Fault::new(format!("it has not returned within {TOKEN_TIMEOUT:?}")))?
    }
}

impl fmt::Debug for KafkaTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaTokens").finish_non_exhaustive()
    }
}
