//! The steps of the workflow, what each waits for, and how far each has come.

use serde::{Deserialize, Serialize};

/// The most words of another step that the tool repeats.
const QUOTED_MAX: usize = 30;
/// How often a step that keeps crashing is tried.
pub const ATTEMPTS_MAX: u32 = 3;

/// What a step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Has the tool write something.
    Write(Task),
    /// Asks a person.
    Ask(&'static str),
}

/// What the tool can be asked to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    ReadLogs,
    ReadMetrics,
    FindCause,
    WriteReport,
    CheckReport,
}

/// A step as it is planned.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub name: &'static str,
    /// Steps whose words it needs; they stand before it.
    pub after: &'static [&'static str],
    pub work: Work,
    /// Tokens that it may spend in one attempt.
    pub tokens_max: u32,
}

const fn write(
    name: &'static str,
    after: &'static [&'static str],
    task: Task,
    tokens_max: u32,
) -> Plan {
    Plan { name, after, work: Work::Write(task), tokens_max }
}

/// The workflow: what went wrong, and a report of it.
pub const PLANS: [Plan; 6] = [
    write("logs", &[], Task::ReadLogs, 40),
    write("metrics", &[], Task::ReadMetrics, 40),
    write("cause", &["logs", "metrics"], Task::FindCause, 80),
    Plan { name: "approve", after: &["cause"], work: Work::Ask(QUESTION), tokens_max: 0 },
    write("report", &["cause", "approve"], Task::WriteReport, 120),
    write("check", &["report"], Task::CheckReport, 40),
];

const QUESTION: &str = "Shall the report go out as it is? Say yes, or what is to be changed.";

/// Returns the scripted words of an answer, one token each. `heard` is what the steps before have
/// said, in the order of the graph.
pub fn said(task: Task, heard: &[String]) -> Vec<String> {
    let one = |at: usize| quoted(heard.get(at).map_or("nothing", String::as_str));
    let text = match task {
        Task::ReadLogs => {
            "from noon on the queue of the checkout grew and every second order timed out".into()
        }
        Task::ReadMetrics => {
            "the database answered in nine hundred milliseconds instead of forty".into()
        }
        Task::FindCause => format!("The database was slow: {}. So {}.", one(1), one(0)),
        Task::WriteReport => {
            format!("Report. {} The person in charge was asked and said: {}", one(0), one(1))
        }
        Task::CheckReport => {
            let words = heard.first().map_or(0, |report| report.split_whitespace().count());
            format!("The report has {words} words, names a cause and quotes the person in charge.")
        }
    };
    text.split_whitespace().map(Into::into).collect()
}

fn quoted(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().take(QUOTED_MAX).collect();
    words.join(" ")
}

/// What a step is doing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Waiting,
    Running,
    Done,
    Failed,
    Cancelled,
}

/// How far a step is; the fields are keys of the JSON object at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub name: String,
    pub state: State,
    pub attempts: u32,
    /// Spent in all attempts.
    pub tokens: u32,
    /// What it came to, or why it failed.
    pub text: Option<String>,
}

/// How far all steps are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Graph {
    pub steps: Vec<Step>,
}

impl Default for Graph {
    fn default() -> Self {
        let step = |plan: &Plan| Step {
            name: plan.name.into(),
            state: State::Waiting,
            attempts: 0,
            tokens: 0,
            text: None,
        };
        Self { steps: PLANS.iter().map(step).collect() }
    }
}

impl Graph {
    /// Whether a step has yet to end, and all that it waits for is done.
    pub fn can_run(&self, at: usize) -> bool {
        matches!(self.steps[at].state, State::Waiting | State::Running)
            && PLANS[at].after.iter().all(|name| self.is_done(name))
            && self.failure().is_none()
    }

    fn is_done(&self, name: &str) -> bool {
        self.steps.iter().any(|step| step.name == name && step.state == State::Done)
    }

    /// What the steps before have said.
    pub fn heard(&self, at: usize) -> Vec<String> {
        let said = |name: &&str| self.steps.iter().find(|step| step.name == *name)?.text.clone();
        PLANS[at].after.iter().filter_map(said).collect()
    }

    pub fn done(&mut self, at: usize, text: String) {
        self.end(at, State::Done, text);
    }

    pub fn failed(&mut self, at: usize, why: String) {
        self.end(at, State::Failed, why);
    }

    fn end(&mut self, at: usize, state: State, text: String) {
        self.steps[at].state = state;
        self.steps[at].text = Some(text);
    }

    /// Cancels the steps that have not ended.
    pub fn cancel(&mut self) {
        for step in &mut self.steps {
            if matches!(step.state, State::Waiting | State::Running) {
                step.state = State::Cancelled;
            }
        }
    }

    pub fn failure(&self) -> Option<&Step> {
        self.steps.iter().find(|step| step.state == State::Failed)
    }

    pub fn is_done_all(&self) -> bool {
        self.steps.iter().all(|step| step.state == State::Done)
    }

    pub fn tokens(&self) -> u32 {
        self.steps.iter().map(|step| step.tokens).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_can_run_in_the_order_of_the_graph() {
        let (mut graph, mut waves) = (Graph::default(), Vec::new());
        while !graph.is_done_all() {
            let wave: Vec<_> = (0..PLANS.len()).filter(|at| graph.can_run(*at)).collect();
            assert!(!wave.is_empty());
            wave.iter().for_each(|&at| graph.done(at, PLANS[at].name.into()));
            waves.push(wave);
        }
        assert_eq!(waves, [vec![0, 1], vec![2], vec![3], vec![4], vec![5]]);
        assert_eq!(graph.heard(4), ["cause", "approve"]);
    }

    #[test]
    fn a_long_answer_is_quoted_in_part() {
        let words = said(Task::WriteReport, &["a cause.".into(), "yes ".repeat(1_000)]);
        assert_eq!(words.iter().filter(|word| *word == "yes").count(), QUOTED_MAX);
    }
}
