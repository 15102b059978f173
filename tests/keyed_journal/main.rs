//! The command `mobula` on keyed actors that are kept in a journal.

mod changes;
mod check;
mod operators;
mod released;
mod unsaved;

use std::path::Path;
use std::time::Duration;

use mobula::durable::{Durable, Journal};
use mobula::keyed::KeyedOptions;
use mobula::prelude::*;
use mobula::testing::eventually;

macro_rules! cart {
    ($version:ident, $(#[$mark:meta])* $field:ident, $(#[$alias:meta])* $argument:ident) => {
        mod $version {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(crate) struct Cart {
                $(#[$mark])*
                $field: Vec<String>,
            }

            #[mobula::actor(kind = "test.cart")]
            impl Cart {
                fn new(_customer: String) -> Self {
                    Self { $field: Vec::new() }
                }

                #[stored]
                pub fn add(&mut self, ctx: &mut Context<Self>, item: &str) -> usize {
                    let nudge = CartMsg::Nudge { $argument: item.to_owned() };
                    ctx.remind("nudge", Duration::from_hours(1), nudge).unwrap();
                    self.$field.push(item.to_owned());
                    self.$field.len()
                }

                #[one_way]
                pub fn nudge(&mut self, $(#[$alias])* $argument: String) {
                    drop($argument);
                }
            }
        }
    };
}

cart!(first, items, item);
cart!(
    with_aliases,
    #[serde(alias = "items")]
    lines,
    #[serde(alias = "item")]
    line
);
cart!(without_aliases, lines, line);

fn in_journal() -> KeyedOptions {
    KeyedOptions::new().journal(true)
}

async fn durable(file: &Path) -> Durable {
    Durable::new(Journal::open(file).await.unwrap())
}

async fn switched<A: mobula::actors::Kind<Args = String>>(node: &Node) {
    eventually(async || node.keyed_status::<A>().is_some_and(|it| it.is_in_journal)).await;
}

/// Returns the exit code and the output of a command.
async fn outcome(command: &mut tokio::process::Command) -> (i32, String) {
    let output = command.output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn mobula() -> tokio::process::Command {
    tokio::process::Command::new(env!("CARGO_BIN_EXE_mobula"))
}
