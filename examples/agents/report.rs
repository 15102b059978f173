//! The result of a run.

use std::fmt::{self, Display, Formatter};

use serde::Serialize;

use crate::graph::{Graph, State, Step};

/// The end of one run of an actor.
#[derive(Clone, Debug, Serialize)]
pub struct End {
    pub actor: String,
    pub exit: String,
}

/// The result of a run; the fields are the keys of the JSON object, in its order.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Whether all steps are done.
    pub ok: bool,
    pub cancelled: bool,
    /// Why it is not `ok`.
    pub reason: Option<String>,
    /// What the person said.
    pub answer: Option<String>,
    /// What the workflow was for.
    pub result: Option<String>,
    pub budget: u32,
    /// Spent in all attempts of all steps.
    pub tokens: u32,
    pub steps: Vec<Step>,
    /// Who ended, in order.
    pub ended: Vec<End>,
}

impl Report {
    /// Steps that have not ended count as cancelled.
    pub fn new(mut graph: Graph, ended: Vec<End>, budget: u32, cancelled: bool) -> Self {
        graph.cancel();
        let said = |name: &str| {
            let step =
                graph.steps.iter().find(|step| step.name == name && step.state == State::Done);
            step.and_then(|step| step.text.clone())
        };
        let ok = graph.is_done_all();
        let reason = match graph.failure() {
            Some(Step { name, text: Some(why), .. }) => Some(format!("{name} failed: {why}")),
            _ if ok => None,
            _ if cancelled => Some("cancelled".into()),
            _ => Some("a step was stopped from outside".into()),
        };
        let (answer, result, tokens) = (said("approve"), said("report"), graph.tokens());
        Self { ok, cancelled, reason, answer, result, budget, tokens, steps: graph.steps, ended }
    }
}

/// The table for people.
impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nstep      state      attempts  tokens")?;
        for Step { name, state, attempts, tokens, .. } in &self.steps {
            let state = format!("{state:?}").to_lowercase();
            writeln!(f, "{name:<10}{state:<11}{attempts:<10}{tokens}")?;
        }
        writeln!(f, "\ntokens    {} of {}", self.tokens, self.budget)?;
        let order: Vec<&str> = self.ended.iter().map(|end| end.actor.as_str()).collect();
        if !order.is_empty() {
            writeln!(f, "ended     {}", order.join(", "))?;
        }
        writeln!(f, "answer    {}", self.answer.as_deref().unwrap_or("-"))?;
        writeln!(f, "result    {}", self.result.as_deref().unwrap_or("-"))
    }
}
