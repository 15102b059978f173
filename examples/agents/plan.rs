//! The steps of the workflow: what each waits for, and what it says without a language model.

/// How often a step that keeps crashing is tried.
pub const ATTEMPTS_MAX: u32 = 3;
/// The most words of another step that the tool repeats.
const QUOTED_MAX: usize = 30;

pub struct Plan {
    pub name: &'static str,
    /// The steps whose words it needs, which stand before it.
    pub after: &'static [&'static str],
    /// The tokens that it may spend in one attempt.
    pub tokens_max: u32,
    pub work: Work,
}

#[derive(Clone, Copy)]
pub enum Work {
    /// Has the tool write this text, which is made of what the steps before have said.
    Write(fn(&[String]) -> String),
    /// Asks a person.
    Ask(&'static str),
}

/// The workflow finds out what went wrong, and reports it.
pub const PLANS: [Plan; 6] = [
    Plan { name: "logs", after: &[], tokens_max: 40, work: Work::Write(logs) },
    Plan { name: "metrics", after: &[], tokens_max: 40, work: Work::Write(metrics) },
    Plan { name: "cause", after: &["logs", "metrics"], tokens_max: 80, work: Work::Write(cause) },
    Plan { name: "approve", after: &["cause"], tokens_max: 0, work: Work::Ask(QUESTION) },
    Plan {
        name: "report",
        after: &["cause", "approve"],
        tokens_max: 120,
        work: Work::Write(report),
    },
    Plan { name: "check", after: &["report"], tokens_max: 40, work: Work::Write(check) },
];

const QUESTION: &str = "Shall the report go out as it is? Say yes, or what is to be changed.";

/// Each word is one token.
pub fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(Into::into).collect()
}

fn logs(_: &[String]) -> String {
    "from noon on the queue of the checkout grew and every second order timed out".into()
}

fn metrics(_: &[String]) -> String {
    "the database answered in nine hundred milliseconds instead of forty".into()
}

fn cause(heard: &[String]) -> String {
    format!("The database was slow: {}. So {}.", quote(&heard[1]), quote(&heard[0]))
}

fn report(heard: &[String]) -> String {
    let (cause, answer) = (quote(&heard[0]), quote(&heard[1]));
    format!("Report. {cause} The person in charge was asked and said: {answer}")
}

fn check(heard: &[String]) -> String {
    let count = words(&heard[0]).len();
    format!("The report has {count} words, names a cause and quotes the person in charge.")
}

fn quote(text: &str) -> String {
    Vec::from_iter(text.split_whitespace().take(QUOTED_MAX)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_answer_is_quoted_in_part() {
        let text = report(&["a cause.".into(), "yes ".repeat(1_000)]);
        assert_eq!(text.matches("yes").count(), QUOTED_MAX);
    }
}
