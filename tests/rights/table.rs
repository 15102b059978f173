//! The table of requests: what it promises, and that `SECURITY.md` shows it.

use std::collections::BTreeMap;
use std::fs;

use mobula::cluster::{Rights, Verb};
use mobula::extension::{Effect, Guard, REQUESTS};
use mobula::prelude::*;
use mobula::testing::{Cluster, all_see, eventually};

const HEADER: &str =
    "| right | ordinary requests | can destroy state | can run code |\n|---|---|---|---|\n";

/// RQ-2
#[test]
fn neither_every_member_nor_a_plain_client_may_destroy_state_or_run_code() {
    let is_of_clients = |verb| [Verb::Message, Verb::Find, Verb::Locate].contains(&verb);
    for (protocol, rows) in REQUESTS {
        for (requests, guard, effect) in *rows {
            let is_open = match *guard {
                Guard::Anybody => true,
                Guard::Right(verb) | Guard::Handler(verb) => is_of_clients(verb),
                Guard::Either(one, other) => is_of_clients(one) || is_of_clients(other),
                Guard::Secret | Guard::Code => false,
            };
            assert!(!is_open || *effect == Effect::Ordinary, "{protocol}: {requests:?}");
        }
    }
}

/// With `MOBULA_RECORD=1`, this writes the table there.
#[test]
fn the_page_on_security_shows_the_table_by_verb() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/SECURITY.md");
    let page = fs::read_to_string(path).unwrap();
    let (before, rest) = page.split_once(HEADER).unwrap();
    let (shown, after) = rest.split_once("\n\n").unwrap();
    let table = by_verb();
    if std::env::var_os("MOBULA_RECORD").is_some() {
        return fs::write(path, format!("{before}{HEADER}{table}\n\n{after}")).unwrap();
    }
    assert_eq!(shown, table, "run this test with MOBULA_RECORD=1");
}

/// A later release of the protocol of claims, which has gained a request that nobody has listed.
#[derive(Serialize, Deserialize)]
enum ClaimMsg {
    Has(Reply<()>),
    Forget(Reply<()>),
}
protocol!(ClaimMsg = "mobula.data.claims/1");

struct Claims;

/// RQ-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_not_in_the_table_is_refused_even_with_all_rights() {
    let cluster = Cluster::new();
    let host = cluster.member().start().await.unwrap();
    let member = cluster.member_with_rights(Rights::all()).join(host.addresses());
    let nodes = [host, member.start().await.unwrap()];
    all_see(&nodes, 2).await;
    let claims = nodes[0].spawn(Claims::spec(())).await.unwrap();
    nodes[0].register("claims", &claims).await.unwrap();
    let found = eventually(async || nodes[1].lookup("claims").await).await;
    assert_eq!(found.call(ClaimMsg::Has).await, Ok(()));
    let refused = Why::Denied("no member may send this request".into());
    assert_eq!(found.call(ClaimMsg::Forget).await, Err(CallError::Rejected(refused)));
}

fn by_verb() -> String {
    let mut lines = BTreeMap::<_, [BTreeMap<&str, Vec<&str>>; 3]>::new();
    for (protocol, rows) in REQUESTS {
        let subject = protocol.trim_start_matches("mobula.").split('/').next().unwrap();
        for (requests, guard, effect) in *rows {
            let cell = &mut lines.entry(title(*guard)).or_default()[*effect as usize];
            cell.entry(subject).or_default().extend(requests.iter().filter(|it| **it != "*"));
        }
    }
    let show = |cell: BTreeMap<&str, Vec<&str>>| {
        let entry =
            |(subject, requests): (_, Vec<_>)| format!("`{subject}` {}", requests.join(", "));
        let entries = Vec::from_iter(cell.into_iter().map(entry));
        Vec::from_iter(entries.iter().map(|it| it.trim_end())).join("; ")
    };
    let line =
        |((_, title), cells): (_, [_; 3])| format!("| {title} | {} |", cells.map(show).join(" | "));
    Vec::from_iter(lines.into_iter().map(line)).join("\n")
}

/// Returns the place of a guard in the table, and its name there.
fn title(guard: Guard) -> (usize, String) {
    match guard {
        Guard::Right(verb) | Guard::Handler(verb) => (verb as usize, format!("`{verb}`")),
        Guard::Either(one, other) => (one as usize, format!("`{one}` or `{other}`")),
        Guard::Code => (Verb::ALL.len(), "`code`".into()),
        Guard::Secret => (Verb::ALL.len() + 1, "a secret".into()),
        Guard::Anybody => (Verb::ALL.len() + 2, "none".into()),
    }
}

impl Actor for Claims {
    type Args = ();
    type Msg = ClaimMsg;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, message: ClaimMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        let (ClaimMsg::Has(reply) | ClaimMsg::Forget(reply)) = message;
        reply.send(());
        Ok(())
    }
}
