//! What errors and deploys do to the state of an actor that is written with `#[mobula::actor]`.

use std::error::Error;
use std::fmt;
use std::time::{Duration, SystemTime};

use mobula::actors::DeviceLost;
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, SimulatedCluster, Simulation, eventually};
use mobula_actors::Engine;
use mobula_actors::wire::stored;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tracing::subscriber::DefaultGuard;

use crate::add_nodes;
use crate::warnings::Warnings;

type Checked<E = Fault> = Result<(), E>;

/// It converts into a fault, but is neither an `Error` nor `Debug`.
struct Spoilt;

impl From<Spoilt> for Fault {
    fn from(_: Spoilt) -> Self {
        Self::new("refused as spoilt")
    }
}

#[derive(Debug)]
struct NoCount(DeviceLost);

impl fmt::Display for NoCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the votes were not counted")
    }
}

impl Error for NoCount {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Votes {
    count: u64,
    excuse: String,
}

#[mobula::actor(kind = "test.votes")]
impl Votes {
    pub fn vote(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    #[one_way]
    #[stored]
    pub fn refuse_and_store(&mut self) -> Result<(), String> {
        self.count += 10;
        Err("refused with a text".into())
    }

    #[one_way]
    pub fn refuse_with_borrowed_text(&mut self) -> Result<(), &str> {
        self.excuse = "refused with an excuse".into();
        Err(&self.excuse)
    }

    #[one_way]
    pub async fn refuse_later(&self) -> std::io::Result<()> {
        tokio::task::yield_now().await;
        Err(std::io::Error::other(format!("refused {} votes", self.count)))
    }

    #[one_way]
    pub fn refuse_with_own_type(&self) -> Checked<Spoilt> {
        if self.count > 0 { Err(Spoilt) } else { Ok(()) }
    }

    #[subscriber]
    fn on_ballot(&self, ballot: &str) -> Result<(), Box<dyn Error>> {
        Err(format!("refused {ballot} after {}", self.count).into())
    }

    #[one_way]
    #[stored]
    pub fn fail(&mut self) -> Checked {
        self.count += 100;
        Err("the count is in doubt".into())
    }

    #[one_way]
    pub fn lose_device(&mut self) -> Result<(), NoCount> {
        self.count += 100;
        Err(NoCount(DeviceLost("error 700".into())))
    }
}

/// A simulation runs all its nodes on the thread of the test.
pub fn listen() -> (DefaultGuard, UnboundedReceiver<String>) {
    let (sender, warnings) = unbounded_channel();
    (tracing::subscriber::set_default(Warnings(sender)), warnings)
}

pub fn lines_with(part: &str, warnings: &mut UnboundedReceiver<String>) -> Vec<String> {
    std::iter::from_fn(|| warnings.try_recv().ok()).filter(|line| line.contains(part)).collect()
}

/// Serde hides the name of the new field, so the value cannot be refused.
#[tokio::test]
async fn a_field_that_a_flattened_struct_ignores_is_reported_once() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flat<T> {
        #[serde(flatten)]
        inner: T,
    }

    #[derive(Serialize, Deserialize)]
    struct Old {
        remark: Option<String>,
        tip: u32,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        #[serde(skip_serializing_if = "Option::is_none")]
        comment: Option<String>,
        #[serde(skip_serializing)]
        tip: u32,
    }

    let (_listening, mut warnings) = listen();
    let engine = Engine::new(1, tokio::runtime::Handle::current());
    for (remark, reports) in [(None, 0), (Some("fine"), 1), (Some("good"), 0)] {
        let old = Flat { inner: Old { remark: remark.map(String::from), tip: 3 } };
        let written = stored::write_value(&engine, &old, Vec::new()).unwrap();
        let new = Flat { inner: New { comment: None, tip: 3 } };
        assert_eq!(stored::read_value(&engine, &written), Ok(new));
        let lines = lines_with("is ignored", &mut warnings);
        assert!(lines.iter().all(|line| line.contains("`remark`")), "{lines:?}");
        assert_eq!(lines.len(), reports, "{remark:?}");
    }
}

#[test]
fn an_own_error_without_a_caller_is_logged_and_only_a_fault_or_a_lost_device_crashes() {
    Simulation::new().seeds(0..1).run(async |cluster| {
        let (_listening, mut warnings) = listen();
        let node = cluster.add(&Program::new(|node| node)).await;
        let votes = node.supervised(Votes::default()).await.unwrap();
        assert_eq!(votes.vote().await, Ok(1));
        votes.refuse_and_store().cast().unwrap();
        assert_eq!(votes.vote().await, Ok(12));
        votes.refuse_with_borrowed_text().cast().unwrap();
        votes.refuse_later().cast().unwrap();
        votes.refuse_with_own_type().cast().unwrap();
        votes.cast(VotesMsg::OnBallot("a blank".into())).unwrap();
        assert_eq!(votes.vote().await, Ok(13));
        assert_eq!(lines_with("refused", &mut warnings).len(), 5);

        votes.fail().cast().unwrap();
        assert_eq!(votes.vote().await, Ok(14));
        votes.lose_device().cast().unwrap();
        assert_eq!(votes.vote().await, Ok(15));
    });
}

#[test]
fn a_reminder_that_fails_with_an_own_error_is_repeated_and_counts_once() {
    #[derive(Serialize, Deserialize)]
    struct Mailer(u32);

    #[mobula::actor(kind = "test.mailer")]
    impl Mailer {
        fn new(_key: String) -> Self {
            Self(0)
        }

        #[stored]
        pub fn plan(&self, ctx: &mut Context<Self>) -> u32 {
            let server_is_back = SystemTime::now() + Duration::from_secs(2);
            ctx.remind("mail", Duration::from_secs(1), MailerMsg::Mail { server_is_back }).unwrap();
            self.0
        }

        #[one_way]
        pub fn mail(&mut self, server_is_back: SystemTime) -> Result<(), String> {
            if SystemTime::now() < server_is_back {
                self.0 += 10;
                return Err("the mail server is down".into());
            }
            self.0 += 1;
            Ok(())
        }

        pub fn sent(&self) -> u32 {
            self.0
        }
    }

    Simulation::new().seeds(0..1).run(async |cluster| {
        let node = cluster.add(&Program::new(|node| node.host_keyed::<Mailer>())).await;
        let mailer = node.keyed::<Mailer>("anna");
        assert_eq!(mailer.plan().timeout(PATIENCE).await, Ok(0));
        eventually(async || mailer.sent().await == Ok(1)).await;
    });
}

macro_rules! quotas {
    ($version:ident, $($field:tt)*) => {
        mod $version {
            use super::*;

            #[derive(Clone, Default, Serialize, Deserialize)]
            pub struct Whole { $($field)* limit: u32 }

            #[mobula::actor(kind = "test.whole")]
            impl Whole {
                pub fn limit(&self) -> u32 {
                    self.limit
                }
            }

            pub struct Part { limit: u32, used: u32 }

            #[mobula::actor(kind = "test.part", state = used)]
            impl Part {
                fn new(limit: u32) -> Self {
                    Self { limit, used: 0 }
                }

                pub fn limit(&self) -> u32 {
                    self.limit
                }
            }

            pub fn program(limit: u32) -> Program {
                #[allow(clippy::needless_update, reason = "only one version has further fields")]
                let whole = |limit| Spec::from(Whole { limit, ..Whole::default() }).anywhere();
                let tree = Supervisor::spec(Strategy::OneForOne).named("quotas").on_cluster();
                let tree = tree.child("changed", whole(limit)).child("same", whole(1));
                let tree = tree.child("part", Part::spec(limit).anywhere());
                Program::new(|node| node.host::<Whole>().host::<Part>()).with_tree(tree)
            }
        }
    };
}

quotas!(old,);
quotas!(new, #[serde(default)] is_strict: bool,);

async fn deploy(cluster: &SimulatedCluster, program: &Program) {
    for node in cluster.nodes() {
        cluster.replace(&node, program).await;
    }
}

#[test]
fn a_deploy_warns_only_of_changed_arguments_that_a_checkpoint_overrides() {
    use new::{PartMethods, WholeMethods};

    Simulation::new().seeds(0..2).run(async |cluster| {
        let (_listening, mut warnings) = listen();
        add_nodes(cluster, 3, &old::program(1000)).await;
        deploy(cluster, &new::program(5)).await;
        let tree = cluster.any_node().cluster_tree("quotas");
        let part: new::PartRef = tree.child("part").await.unwrap().unwrap();
        let changed: new::WholeRef = tree.child("changed").await.unwrap().unwrap();
        eventually(async || part.limit().await == Ok(5)).await;
        assert_eq!(changed.limit().await, Ok(1000));

        deploy(cluster, &new::program(5)).await;
        let lines = lines_with("have no effect", &mut warnings);
        assert!(matches!(&lines[..], [line] if line.ends_with("\"changed\"")), "{lines:?}");
    });
}
