//! The four kinds of actors: a planner, its steps, a tool that writes, and a person.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use mobula::prelude::*;
use tokio::time::{Instant, sleep, timeout_at};

use crate::graph::{Answer, Graph, State};
use crate::model::Model;
use crate::plan::{PLANS, Work, words};
use crate::terminal::Screen;

/// The message of the panic that the example provokes.
pub const PLANNED: &str = "a step panics as planned";
/// The timeout of calls that may wait for the whole workflow, whose own deadline comes first.
pub const WHOLE_RUN: Duration = Duration::from_hours(48);
const WORD_WITHIN: Duration = Duration::from_secs(20);

/// Lets each step begin when its turn has come, and keeps the budget. A crash loses nothing,
/// because every change is stored.
#[derive(Clone)]
pub struct Planner {
    pub graph: Graph,
    pub budget: u32,
    pub screen: Screen,
}

#[mobula::actor(state = graph)]
impl Planner {
    /// Waits for the steps before this one, and returns the number of its attempt and their words.
    #[stored]
    #[when(self.graph.can_run(*at))]
    pub fn begin(&mut self, at: usize) -> (u32, Vec<String>) {
        let step = &mut self.graph.steps[at];
        step.state = State::Running;
        step.attempts += 1;
        self.screen.show(step);
        (step.attempts, self.graph.heard(at))
    }

    /// Takes a token from the budget, if one is left.
    #[stored]
    pub fn spend(&mut self, at: usize) -> bool {
        let is_left = self.graph.tokens() < self.budget;
        self.graph.steps[at].tokens += u32::from(is_left);
        is_left
    }

    #[stored]
    pub fn finish(&mut self, at: usize, answer: Answer) {
        self.graph.finish(at, answer);
        self.screen.show(&self.graph.steps[at]);
    }

    /// Waits until all steps are done, or one has failed.
    #[when(self.graph.is_done_all() || self.graph.failure().is_some())]
    pub fn outcome(&self) -> Graph {
        self.graph.clone()
    }

    pub fn progress(&self) -> Graph {
        self.graph.clone()
    }
}

/// One step of the graph. If it crashes, its supervisor starts it again.
#[derive(Clone)]
pub struct Step {
    /// Its place in [`PLANS`].
    pub at: usize,
    pub deadline: Instant,
    /// The step that panics in its first attempt, and after how many tokens.
    pub crash: Option<(usize, u32)>,
    pub planner: PlannerRef,
    pub tool: ToolRef,
    pub person: PersonRef,
}

#[mobula::actor]
impl Step {
    /// The work runs beside the mailbox, so that the step can be stopped at any time.
    #[on_start]
    fn launch(&mut self, ctx: &mut Context<Self>) {
        ctx.pipe(self.clone().attempt(), StepMsg::Conclude);
    }

    #[internal]
    async fn conclude(
        &mut self,
        answer: Result<Answer, CallError>,
        ctx: &mut Context<Self>,
    ) -> Result<(), CallError> {
        self.planner.finish(self.at, answer?).await?;
        ctx.stop();
        Ok(())
    }

    async fn attempt(self) -> Result<Answer, CallError> {
        let (attempt, heard) = self.planner.begin(self.at).timeout(WHOLE_RUN).await?;
        let work = async {
            match PLANS[self.at].work {
                Work::Write(script) => self.write(script(&heard), attempt).await,
                Work::Ask(question) => self.person.ask(question).timeout(WHOLE_RUN).await,
            }
        };
        let late = "its deadline has passed; allow more time with --within-ms";
        timeout_at(self.deadline, work).await.unwrap_or_else(|_| Ok(Err(late.into())))
    }

    async fn write(&self, draft: String, attempt: u32) -> Result<Answer, CallError> {
        let mut stream = self.tool.write(draft).item_timeout(WORD_WITHIN);
        let (mut words, tokens_max) = (Vec::new(), PLANS[self.at].tokens_max);
        while let Some(word) = stream.next().await {
            match word.map_err(Fault::from).flatten() {
                Ok(word) => words.push(word),
                Err(fault) => return Ok(Err(format!("the tool failed: {fault}"))),
            }
            let tokens = words.len() as u32;
            if tokens > tokens_max {
                return Ok(Err(format!("it needs more than the {tokens_max} tokens of this step")));
            }
            if !self.planner.spend(self.at).await? {
                return Ok(Err("the tokens are used up; allow more with --budget".into()));
            }
            if attempt == 1 && self.crash == Some((self.at, tokens)) {
                std::panic::panic_any(PLANNED);
            }
        }
        Ok(Ok(words.join(" ")))
    }
}

/// A slow tool that answers word by word, as a language model does, to several steps at a time.
#[derive(Clone)]
pub struct Tool {
    /// The pause before each word.
    pub pace: Duration,
    pub model: Option<Model>,
}

#[mobula::actor]
impl Tool {
    /// The stream ends when its step does, so a crash or a cancellation costs no more words.
    pub fn write(&self, draft: String) -> impl Stream<Item = Result<String, Fault>> {
        let pace = self.pace;
        let slowly = move |word| async move {
            sleep(pace).await;
            Ok(word)
        };
        match self.model.clone() {
            Some(model) => model.rewrite(draft).boxed(),
            None => stream::iter(words(&draft)).then(slowly).boxed(),
        }
    }
}

/// Blocks until the person has answered.
pub type Voice = Arc<dyn Fn() -> Answer + Send + Sync>;

#[derive(Clone)]
pub struct Person {
    pub voice: Voice,
    pub screen: Screen,
}

#[mobula::actor]
impl Person {
    pub fn ask(&self, question: &str, reply: Reply<Answer>) -> std::io::Result<()> {
        self.screen.say("person", format_args!("is asked: {question}"));
        // Reading a terminal cannot be interrupted, so it gets a thread that nobody waits for.
        let voice = self.voice.clone();
        std::thread::Builder::new().spawn(move || reply.send(voice())).map(drop)
    }
}
