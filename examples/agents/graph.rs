//! How far each step has come.

use serde::{Deserialize, Serialize};

use crate::plan::{PLANS, Plan};

/// What a step has said, or why it has failed.
pub type Answer = Result<String, String>;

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

    pub fn finish(&mut self, at: usize, answer: Answer) {
        self.steps[at].state = if answer.is_ok() { State::Done } else { State::Failed };
        self.steps[at].text = Some(answer.unwrap_or_else(|why| why));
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
            wave.iter().for_each(|&at| graph.finish(at, Ok(PLANS[at].name.into())));
            waves.push(wave);
        }
        assert_eq!(waves, [vec![0, 1], vec![2], vec![3], vec![4], vec![5]]);
        assert_eq!(graph.heard(4), ["cause", "approve"]);
    }
}
