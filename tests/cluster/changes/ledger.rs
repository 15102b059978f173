//! A ledger in two versions. Each account writes down the numbers of the entries that it has handled.

use std::time::Duration;

use mobula::prelude::*;
use mobula::testing::Program;

use super::PATIENCE;

/// The numbers that each sender has had booked, in their order.
pub type Books = std::collections::BTreeMap<String, Vec<u64>>;

/// The versions differ in the order and the number of variants and fields, and in the types of numbers.
macro_rules! version {
    ($version:ident: $number:ty, fields { $($field:tt)* }, variants { $($variant:tt)* }) => {
        pub mod $version {
            use super::*;

            #[derive(Clone, Default, Serialize, Deserialize)]
            pub struct Entry {
                $($field)*
                pub sender: String,
                pub number: $number,
                pub work: Duration,
                /// A key that gets an entry of the same number from this account.
                pub partner: Option<String>,
            }

            #[derive(Serialize, Deserialize)]
            pub enum LedgerMsg {
                $($variant)*
                Book(Entry),
                /// Answers once the entry is stored.
                Store(Entry, Reply<()>),
                /// Answers from a pipe, which does the work.
                Later(Duration, Reply<()>),
                #[serde(skip)]
                Done(Reply<()>),
                Read(Reply<Books>),
            }
            protocol!(LedgerMsg = "test.ledger/1");

            #[derive(Default, Serialize, Deserialize)]
            pub struct Account {
                $($field)*
                books: Books,
                name: String,
            }
            kind!(Account = "test.account");

            impl Actor for Account {
                type Args = String;
                type Msg = LedgerMsg;

                async fn start(name: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
                    Ok(Self { name, ..ctx.restored()?.unwrap_or_default() })
                }

                async fn handle(&mut self, msg: LedgerMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
                    #[allow(unreachable_patterns, reason = "only one version has further variants")]
                    match msg {
                        LedgerMsg::Book(entry) => self.book(entry, ctx).await?,
                        LedgerMsg::Store(entry, reply) => {
                            self.book(entry, ctx).await?;
                            ctx.reply_when_stored(reply, ());
                        }
                        LedgerMsg::Later(work, reply) => ctx.pipe(tokio::time::sleep(work), |()| LedgerMsg::Done(reply)),
                        LedgerMsg::Done(reply) => reply.send(()),
                        LedgerMsg::Read(reply) => reply.send(self.books.clone()),
                        _ => {}
                    }
                    Ok(())
                }

                fn saved_state(&self) -> Option<&impl Wire> {
                    Some(self)
                }
            }

            impl Account {
                async fn book(&mut self, entry: Entry, ctx: &mut Context<Self>) -> Result<(), Fault> {
                    tokio::time::sleep(entry.work).await;
                    if let Some(partner) = &entry.partner {
                        let partner = Node::of(ctx)?.keyed::<Self>(partner);
                        let copy = Entry { sender: self.name.clone(), number: entry.number, ..Entry::default() };
                        // The test sees from the partner's books whether this has failed.
                        let _ = partner.call(|reply| LedgerMsg::Store(copy, reply)).timeout(PATIENCE).await;
                    }
                    self.books.entry(entry.sender).or_default().push(u64::from(entry.number));
                    Ok(())
                }
            }

            /// Returns the program whose tree has these children. Their names say which version has started them.
            pub fn program(children: &[&str]) -> Program {
                let tree = Supervisor::spec(Strategy::OneForOne).named("ledger").on_cluster();
                let child = |id| Account::spec(format!("{id} of {}", stringify!($version))).anywhere();
                let tree = children.iter().fold(tree, |tree, id| tree.child(*id, child(id)));
                let idle = Duration::from_millis(400);
                Program::new(move |node| node.host::<Account>().host_keyed_with_idle::<Account>(idle)).with_tree(tree)
            }
        }
    };
}

version!(old: u32, fields {}, variants {});
version!(new: u64, fields { #[serde(default)] pub note: Option<String>, }, variants { Audit, });
