//! SASL, above all with tokens.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::UNIX_EPOCH;

use mobula_actors::Fault;
use mobula_connectors::{Input, Item, KafkaInput, KafkaTokens, Output};
use mobula_node::testing::eventually;

use crate::kafka::Topic;
use crate::{open, read, texts};

/// Returns tokens that are numbered from 0 on.
fn numbered(name: &'static str, life_ms: i64) -> Option<KafkaTokens> {
    let count = AtomicU32::new(0);
    Some(KafkaTokens::new(move || {
        let token = format!("{name}-{}", count.fetch_add(1, Ordering::Relaxed));
        let expiry = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + life_ms;
        Box::pin(async move { Ok((format!("{token}@{expiry}"), expiry)) })
    }))
}

fn input(topic: &Topic, tokens: Option<KafkaTokens>) -> KafkaInput {
    topic.input_with("security.protocol", "sasl_plaintext").tokens(tokens)
}

#[tokio::test]
async fn readers_and_writers_renew_their_tokens() {
    let topic = Topic::on_test_broker(1);
    // librdkafka renews a token in the last fifth of its life, which must outlast a stall of a busy machine.
    let mut output = topic.output().tokens(numbered("valid-writer", 5_000));
    output.set("security.protocol", "sasl_plaintext").unwrap();
    let mut writer = eventually(async || output.open("test").await).await;
    let mut reader = open(&input(&topic, numbered("valid-reader", 1_500)), None).await;
    let has_renewed = |client: &str| {
        let (tokens, third) = (topic.broker().tokens(), format!("valid-{client}-2"));
        tokens.iter().any(|token| *token >= third && token.contains(client))
    };
    // The writer does so although it is idle.
    eventually(async || {
        reader.fetch(0, 1).await.is_ok() && has_renewed("reader") && has_renewed("writer")
    })
    .await;
    writer.write(1, &[Item { time: 0, key: None, value: "a".into() }]).await.unwrap();
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["a"]);
}

#[tokio::test]
async fn a_function_that_gives_no_token_is_named_and_waited_for() {
    let topic = Topic::on_test_broker(1);
    let failing = KafkaTokens::new(|| Box::pin(async { Err(Fault::new("the issuer is down")) }));
    for (tokens, cause) in
        [(Some(failing), "the issuer is down"), (numbered("valid-secret", -1), "in milliseconds")]
    {
        let fault = input(&topic, tokens).partitions().await.unwrap_err();
        let text = fault.to_string();
        assert!(
            !fault.is_permanent() && text.contains(cause) && !text.contains("secret"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_refused_token_is_reported_and_replaced() {
    let topic = Topic::on_test_broker(1);
    let input = input(&topic, numbered("revoked", 3_600_000));
    crate::fault_with(&mut *open(&input, None).await, "the token is not valid").await;
    let _reader = open(&input, None).await;
    eventually(async || topic.broker().tokens().iter().any(|it| !it.starts_with("revoked-0@")))
        .await;
}

#[tokio::test]
async fn incomplete_settings_of_sasl_name_what_is_missing() {
    let topic = Topic::on_test_broker(1);
    for (mechanism, tokens, remedy) in [
        (None, None, "`sasl.enabled.mechanisms`"),
        (Some("PLAIN"), None, "`sasl.username`"),
        (Some("OAUTHBEARER"), None, "a function for `tokens`"),
        (Some("PLAIN"), numbered("valid", 1_000), "leave those out"),
    ] {
        let mut input = input(&topic, tokens);
        mechanism.into_iter().for_each(|it| input.set("sasl.mechanisms", it).unwrap());
        let fault = input.partitions().await.unwrap_err();
        assert!(fault.is_permanent() && fault.to_string().contains(remedy), "{fault}");
    }
}
