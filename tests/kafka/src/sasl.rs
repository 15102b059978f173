//! Authentication with OAUTHBEARER.

use std::time::UNIX_EPOCH;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use crate::State;

const MECHANISM: &str = "OAUTHBEARER";
/// A client must authenticate again after this long, as with `connections.max.reauth.ms`.
const SESSION_MS: i64 = 1_000;

pub(crate) fn handshake(request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
    let response = SaslHandshakeResponse::default().with_mechanisms(vec![MECHANISM.into()]);
    match request.mechanism.as_str() {
        MECHANISM => response,
        _ => response.with_error_code(ResponseError::UnsupportedSaslMechanism.code()),
    }
}

impl State {
    pub(crate) fn authenticate(
        &mut self,
        request: &SaslAuthenticateRequest,
    ) -> SaslAuthenticateResponse {
        let message = String::from_utf8_lossy(&request.auth_bytes);
        let token = message.split('\u{1}').find_map(|field| field.strip_prefix("auth=Bearer "));
        self.tokens.extend(token.map(String::from));
        let response = SaslAuthenticateResponse::default();
        if let Some(life_ms @ 1..) = token.filter(|it| it.starts_with("valid")).map(life_ms) {
            return response.with_session_lifetime_ms(life_ms.min(SESSION_MS));
        }
        response
            .with_error_code(ResponseError::SaslAuthenticationFailed.code())
            .with_error_message(Some("the token is not valid".into()))
    }
}

fn life_ms(token: &str) -> i64 {
    let expiry = token.rsplit_once('@').and_then(|(_, expiry)| expiry.parse().ok());
    expiry.unwrap_or(i64::MAX) - UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}
