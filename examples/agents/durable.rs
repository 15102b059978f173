//! The same graph as a durable workflow, for `--journal`: kill the process anywhere, start it again,
//! and it continues.

use std::path::Path;
use std::time::Duration;

use mobula::durable::{
    Durable, Flow, Journal, Status, StepError, StepRun, Workflow, WorkflowRef, WorkflowReport,
};
use mobula::prelude::*;

use crate::actors::{PLANNED, Person, PersonMethods, PersonRef};
use crate::flags::Flags;
use crate::graph::{Graph, State};
use crate::plan::{ATTEMPTS_MAX, PLANS, Work, words};
use crate::report::Report;
use crate::terminal::Screen;

const ID: &str = "incident";
const TOKENS: &str = "tokens";
const ANSWER_WITHIN: Duration = Duration::from_hours(30 * 24);
/// How often the screen is brought up to date.
const REFRESH: Duration = Duration::from_millis(20);

/// Its steps have the order of [`PLANS`].
struct Investigation;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Tool {
    pace: Duration,
    /// The step that panics in its first attempt, and after how many tokens.
    crash: Option<(usize, u32)>,
}

impl Workflow for Investigation {
    const KIND: &'static str = "agents.investigation/1";
    type Input = Tool;
    type Output = ();

    async fn run(flow: &mut Flow, tool: Tool) -> Result<(), Fault> {
        let mut graph = Graph::default();
        while !graph.is_done_all() {
            let mut drafts = Vec::new();
            let ready: Vec<usize> = (0..PLANS.len()).filter(|at| graph.can_run(*at)).collect();
            for at in ready {
                match PLANS[at].work {
                    Work::Write(script) => drafts.push((at, words(&script(&graph.heard(at))))),
                    Work::Ask(_) => {
                        let answer = flow.signal(PLANS[at].name, ANSWER_WITHIN).await?;
                        graph.finish(at, Ok(answer.ok_or("nobody has answered")?));
                    }
                }
            }
            for ((at, _), text) in drafts.iter().zip(tool.write_all(flow, &drafts).await) {
                graph.finish(*at, Ok(text?));
            }
        }
        Ok(())
    }
}

impl Tool {
    async fn write_all(
        self,
        flow: &mut Flow,
        drafts: &[(usize, Vec<String>)],
    ) -> Vec<Result<String, StepError>> {
        let names: Vec<_> = drafts.iter().map(|(at, _)| PLANS[*at].name).collect();
        let longest = drafts.iter().map(|(_, words)| words.len() as u64).max().unwrap_or(0);
        flow.reserve(TOKENS, longest).retries(ATTEMPTS_MAX - 1);
        flow.all(&names.join(", "), drafts, |run, (at, words)| self.write(run, *at, words)).await
    }

    async fn write(self, run: StepRun, at: usize, words: &[String]) -> Result<String, Fault> {
        for (tokens, _) in (1..).zip(words) {
            tokio::time::sleep(self.pace).await;
            run.spent(TOKENS, u64::from(tokens));
            if run.attempt() == 1 && self.crash == Some((at, tokens)) {
                std::panic::panic_any(PLANNED);
            }
        }
        Ok(words.join(" "))
    }
}

/// Starts or continues the workflow in `file`.
pub async fn run(
    flags: &Flags,
    file: &Path,
    person: Person,
    screen: Screen,
) -> Result<Report, Fault> {
    let journal = Journal::open(file).await?;
    let node = Node::builder()
        .durable(Durable::new(journal.clone()).workflow::<Investigation>())
        .start()
        .await?;
    let workflow = node.workflow::<Investigation>(ID).budget(TOKENS, flags.budget.into());
    let workflow = workflow.start(Tool { pace: flags.pace(), crash: flags.crash() }).await?;
    let person = node.spawn(Person::spec(person)).await?;
    let cancel = async {
        tokio::time::sleep(flags.cancel_after().unwrap_or(Duration::MAX)).await;
        workflow.cancel().await
    };
    let ended = tokio::select! {
        history = follow(&journal, &screen) => history,
        Err(fault) = ask(&journal, &workflow, &person) => Err(fault),
        Err(error) = cancel => Err(error.into()),
        () = tokio::time::sleep(flags.within()) => Err(Fault::new("the time is over; run the command again to continue")),
    };
    node.stop().await;
    ended.map(|history| report(&history))
}

/// Passes on the person's answer once the workflow waits for it.
async fn ask(
    journal: &Journal,
    workflow: &WorkflowRef<Investigation>,
    person: &PersonRef,
) -> Result<(), Fault> {
    loop {
        let history = journal.report(Investigation::KIND, ID).await?;
        if history.summary.status == Status::Waiting
            && let Some(plan) = PLANS.iter().take(history.steps.len()).next_back()
            && let Work::Ask(question) = plan.work
        {
            let answer = person.ask(question).timeout(ANSWER_WITHIN);
            return Ok(workflow.signal(plan.name, answer.await??).await?);
        }
        tokio::time::sleep(REFRESH).await;
    }
}

/// Shows the progress until the workflow has ended or is stuck.
async fn follow(journal: &Journal, screen: &Screen) -> Result<WorkflowReport, Fault> {
    let mut shown = Graph::default();
    loop {
        let history = journal.report(Investigation::KIND, ID).await?;
        let before = std::mem::replace(&mut shown, graph(&history));
        for step in shown.steps.iter().filter(|step| !before.steps.contains(step)) {
            screen.show(step);
        }
        if !matches!(history.summary.status, Status::Running | Status::Waiting | Status::Failing) {
            return Ok(history);
        }
        tokio::time::sleep(REFRESH).await;
    }
}

fn graph(history: &WorkflowReport) -> Graph {
    let mut graph = Graph::default();
    for (step, stored) in graph.steps.iter_mut().zip(&history.steps) {
        step.attempts = stored.attempts.max(1);
        step.tokens = stored.used.get(TOKENS).map_or(0, |tokens| *tokens as u32);
        (step.state, step.text) = match stored.output.as_ref().and_then(|output| output.as_str()) {
            Some(text) => (State::Done, Some(text.to_owned())),
            None if history.summary.status == Status::Failed => {
                (State::Failed, Some(history.summary.reason.clone()))
            }
            None => (State::Running, stored.error.clone()),
        };
    }
    graph
}

fn report(history: &WorkflowReport) -> Report {
    let (graph, status) = (graph(history), history.summary.status);
    let budget = history.budget.get(TOKENS).map_or(0, |tokens| *tokens as u32);
    let mut report = Report::new(graph, Vec::new(), budget, status == Status::Cancelled);
    if status == Status::Stuck {
        report.reason = Some(format!("the workflow is stuck: {}", history.summary.reason));
    }
    report
}

#[cfg(all(test, feature = "crash-test"))]
mod tests {
    use super::*;

    #[test]
    fn it_completes_within_the_default_budget_wherever_it_crashes() {
        let tool = Tool { pace: Duration::from_millis(25), crash: None };
        let test = mobula::durable::CrashTest::<Investigation>::new(tool).budget(TOKENS, 300);
        test.signal(Duration::from_hours(72), "approve", "yes")
            .run(|run| assert_eq!(run.result, Ok(())));
    }
}
