//! Has batches classified by whichever process lives.

use std::time::Duration;

use mobula::prelude::*;

use crate::messages::{Array, ClassifierMsg};

/// A classifier that needs longer has lost its process, and another one is asked.
const BATCH_WITHIN: Duration = Duration::from_secs(2);
/// How often a batch is sent before there is no use in it.
const ATTEMPTS_MAX: u64 = 100;

pub struct Feeder {
    classifiers: Vec<ActorRef<ClassifierMsg>>,
    next: usize,
}

pub enum FeederMsg {
    Feed(Array, Reply<Fed>),
}

/// The answers to a batch, and how often it had to be sent again.
#[derive(Debug)]
pub struct Fed {
    pub answers: Vec<u8>,
    pub again: u64,
}

impl Actor for Feeder {
    type Args = Vec<ActorRef<ClassifierMsg>>;
    type Msg = FeederMsg;

    async fn start(classifiers: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { classifiers, next: 0 })
    }

    async fn handle(&mut self, msg: FeederMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        let FeederMsg::Feed(images, reply) = msg;
        // To classify twice does no harm, so it does not matter whether a lost batch had run.
        for again in 0..ATTEMPTS_MAX {
            self.next = (self.next + 1) % self.classifiers.len();
            let images = images.clone();
            let call = self.classifiers[self.next]
                .call(|answers| ClassifierMsg::Classify { images, answers });
            if let Ok(answers) = call.timeout(BATCH_WITHIN).await {
                reply.send(Fed { answers: answers.data.0.to_vec(), again });
                return Ok(());
            }
        }
        Err(Fault::new(format!("no process classified a batch in {ATTEMPTS_MAX} attempts")))
    }
}
