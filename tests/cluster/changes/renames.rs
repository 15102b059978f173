//! Deploys that rename or reorder the arguments and methods of an actor.

use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};
use mobula_actors::spawner::{Hosted, IntoSeed};
use mobula_actors::wire::stored;
use tokio::sync::Semaphore;

use super::PATIENCE;

/// Lets the wallets that wait go on.
static GATE: Semaphore = Semaphore::const_new(0);

macro_rules! fares {
    ($version:ident($($parameters:tt)*) => $base:expr, $per_km:expr) => {
        mod $version {
            pub struct Fares(u32, u32);

            #[mobula::actor(kind = "test.fares")]
            impl Fares {
                fn new($($parameters)*) -> Self {
                    Self($base, $per_km)
                }

                pub fn quote(&self, km: u32) -> u32 {
                    self.0 + km * self.1
                }
            }
        }
    };
}
fares!(first(base: u32, per_km: u32) => base, per_km);
fares!(reordered(per_km: u32, base: u32) => base, per_km);
fares!(extended(toll: Option<u32>, #[serde(alias = "per_km")] rate: u32, base: u32) => base + toll.unwrap_or(0), rate);
fares!(renamed(rate: u32, base: u32) => base, rate);

macro_rules! wallet {
    ($version:ident: $(#[$alias:meta])* $method:ident($(#[$other:meta])* $amount:ident)) => {
        mod $version {
            #[derive(serde::Serialize, serde::Deserialize)]
            pub struct Wallet(u32);

            #[mobula::actor(kind = "test.wallet")]
            impl Wallet {
                fn new(_key: String) -> Self {
                    Self(0)
                }

                pub async fn wait(&self) {
                    drop(super::GATE.acquire().await);
                }

                $(#[$alias])*
                pub fn $method(&mut self, $(#[$other])* $amount: u32) -> u32 {
                    self.0 += $amount;
                    self.0
                }
            }
        }
    };
}
wallet!(old: charge(amount));
wallet!(new: #[serde(alias = "Charge")] debit(#[serde(alias = "amount")] cents));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_arguments_of_new_keep_their_values_or_are_refused() {
    use first::FaresMethods;
    let cluster = Cluster::new();
    let home = cluster.add(&Program::new(|node| node)).await;
    let quote_on = async |program: Program| {
        let host = cluster.add(&program).await.id().unwrap();
        let fares = home.spawn(first::Fares::spec((500, 100)).on(host)).await?;
        Ok::<_, SpawnError>(fares.quote(10).await.unwrap())
    };
    assert_eq!(quote_on(Program::new(|it| it.host::<reordered::Fares>())).await, Ok(1_500));
    assert_eq!(quote_on(Program::new(|it| it.host::<extended::Fares>())).await, Ok(1_500));
    let error = quote_on(Program::new(|it| it.host::<renamed::Fares>())).await.unwrap_err();
    assert!(error.to_string().contains("new: missing field `rate`"), "{error}");
}

/// The bytes are versions 1 and 2 of stored values.
#[tokio::test]
async fn arguments_that_were_stored_as_a_tuple_or_with_names_are_read() {
    let node = Cluster::new().member().start().await.unwrap();
    let carrier = mobula::extension::carrier(&node).unwrap();
    let written = || {
        let (seed, _) = first::Fares::spec((500, 100)).anywhere().into_seed();
        seed.encode(&carrier).unwrap().unwrap().head
    };
    let tuple = b"\x24\x02\0\0\0\x04\xf4\x03\x04\x64";
    let fields = b"\x26\x02\0\0\0\x27\x04base\x04\xf4\x03\x27\x06per_km\x04\x64";
    assert_eq!(stored::names(&written()), Some(&fields[..]));

    for (version, value) in [(1, &tuple[..]), (2, &fields[..])] {
        let bytes = [&[0xff; 20][..], b"mobula", &[version], &[0; 8], value].concat();
        let seed = Hosted::of::<first::Fares>().seed(&carrier, carrier.node(), &bytes).unwrap();
        assert_eq!(seed.encode(&carrier).unwrap().unwrap().head, written());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_have_arrived_under_an_alias_follow_their_actors_through_a_rollback() {
    use old::WalletMethods;
    let cluster = Cluster::new();
    let client = cluster.add(&Program::new(|node| node)).await;
    let new = Program::new(|node| node.host::<new::Wallet>().host_keyed::<new::Wallet>());
    let new = cluster.add(&new).await;
    let supervised = client.supervised(old::Wallet::spec(String::new())).anywhere().await.unwrap();
    let wallets = [ActorRef::clone(&supervised), client.keyed::<old::Wallet>("anna")];
    for wallet in &wallets {
        wallet.charge(1).timeout(PATIENCE).await.unwrap();
        wallet.wait().send().await.unwrap();
        // A supervised actor that waits returns no credit, of which a sender begins with 32.
        for _ in 0..20 {
            wallet.charge(1).send().timeout(PATIENCE).await.unwrap();
        }
    }

    let old = Program::new(|node| node.host::<old::Wallet>().host_keyed::<old::Wallet>());
    let old = cluster.add(&old).await;
    let open_gate = async {
        let is_done = |status: mobula::keyed::KeyedStatus| status.hosts == 1;
        eventually(async || old.keyed_status::<old::Wallet>().is_some_and(is_done)).await;
        GATE.add_permits(1);
    };
    tokio::join!(cluster.drain(&new), open_gate);
    for wallet in &wallets {
        assert_eq!(wallet.charge(1).timeout(PATIENCE).await, Ok(22));
    }
}
