//! Runs the workflow under a supervisor, and stops it in reverse order: first the steps, then the
//! planner, the person and the tool.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use mobula::prelude::*;
use mobula::supervision::Event;
use tokio::time::Instant;

use crate::actors::{Person, Planner, PlannerMethods, PlannerRef, Step, Tool, WHOLE_RUN};
use crate::flags::Flags;
use crate::graph::Graph;
use crate::plan::{ATTEMPTS_MAX, PLANS};
use crate::report::{End, Report};
use crate::terminal::Screen;

const STOP_WITHIN: Duration = Duration::from_secs(10);

/// Runs to the end, or until `cancel` resolves. That gets the planner, so that it can watch the progress.
pub async fn run(
    flags: &Flags,
    person: Person,
    screen: Screen,
    cancel: impl AsyncFnOnce(&PlannerRef),
) -> Result<Report, Fault> {
    let (note_end, ended) = mpsc::channel();
    let show = move |event: &Event| match event {
        Event::Started { id, .. } => screen.say(id, "is started"),
        Event::Ended { id, exit, .. } => {
            screen.say(id, format_args!("has ended: {exit}"));
            // The receiver is gone only after the report has been made.
            let _ = note_end.send(End { actor: id.clone(), exit: exit.to_string() });
        }
        other => screen.say("supervisor", other),
    };
    let planner = Planner { graph: Graph::default(), budget: flags.budget, screen };
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(ATTEMPTS_MAX - 1, WHOLE_RUN);
    let node = Node::local();
    let tree = node.supervise(spec.on_event(Arc::new(show))).await?;
    let tool = Tool { pace: flags.pace(), model: flags.model.clone() };
    let step = Step {
        at: 0,
        deadline: Instant::now() + flags.within(),
        crash: flags.crash(),
        tool: tree.spawn("tool", Tool::spec(tool)).await?,
        person: tree.spawn("person", Person::spec(person)).await?,
        planner: tree.spawn("planner", Planner::spec(planner)).await?,
    };
    for (at, plan) in PLANS.iter().enumerate() {
        // A transient child is restarted after a crash, but not when it is done.
        tree.spawn(plan.name, Step::spec(Step { at, ..step.clone() }).transient()).await?;
    }
    (screen.print)(&(tree.print().await.trim_end().to_owned() + "\n"));

    let (graph, cancelled) = tokio::select! {
        graph = step.planner.outcome().timeout(WHOLE_RUN) => (graph, false),
        () = cancel(&step.planner) => {
            screen.say("root", "is cancelled: everything stops, the latest first");
            (step.planner.progress().await, true)
        }
    };
    tree.stop(STOP_WITHIN).await;
    node.stop().await;
    let ended = ended.try_iter().collect();
    let mut report = Report::new(graph.clone().unwrap_or_default(), ended, flags.budget, cancelled);
    if let Err(error) = graph {
        report.reason = Some(format!("the planner gave no report: {error}"));
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Mutex;

    use clap::Parser;
    use mobula::testing::eventually;

    use super::*;
    use crate::actors::Voice;
    use crate::graph::State;
    use crate::terminal::read_answer;

    fn quiet() -> Screen {
        Screen { print: |_| (), ..Screen::new(false) }
    }

    async fn run_until(line: &str, voice: Voice, cancel: impl AsyncFnOnce(&PlannerRef)) -> Report {
        let flags = Flags::parse_from(format!("agents --pace-ms 1 {line}").split_whitespace());
        run(&flags, Person { voice, screen: quiet() }, quiet(), cancel).await.unwrap()
    }

    async fn finished(line: &str, typed: &'static str) -> Report {
        let voice = Arc::new(move || read_answer(typed.as_bytes(), quiet()));
        run_until(line, voice, async |_| pending().await).await
    }

    /// Returns a person who answers only what is sent.
    fn thinking() -> (mpsc::Sender<String>, Voice) {
        let (answer, answers) = mpsc::channel();
        let answers = Mutex::new(answers);
        (answer, Arc::new(move || answers.lock().unwrap().recv().map_err(|_| "gone".into())))
    }

    async fn asked(planner: &PlannerRef) {
        eventually(async || planner.progress().await.unwrap().steps[3].attempts > 0).await;
    }

    fn ends(report: &Report) -> Vec<String> {
        report.ended.iter().map(|end| format!("{} {}", end.actor, end.exit)).collect()
    }

    #[tokio::test]
    async fn a_crashed_step_is_tried_again_and_its_tokens_stay_spent() {
        let (report, calm) =
            tokio::join!(finished("", "\n not yet\n"), finished("--no-crash", "not yet"));
        assert!(report.ok && calm.ok, "{report}{calm}");
        assert_eq!(report.answer.as_deref(), Some("not yet"));
        let attempts: Vec<u32> = report.steps.iter().map(|step| step.attempts).collect();
        assert_eq!(attempts, [1, 2, 1, 1, 1, 1]);
        assert!(ends(&report)[0].starts_with("metrics panicked"), "{:?}", report.ended);
        assert_eq!((report.tokens, report.result), (calm.tokens + 2, calm.result));
    }

    #[tokio::test]
    async fn cancelling_ends_the_actors_in_reverse_order() {
        let (_answer, voice) = thinking();
        let report = run_until("", voice, asked).await;
        assert_eq!((report.cancelled, report.reason.as_deref()), (true, Some("cancelled")));
        assert_eq!(
            [&report.steps[2].state, &report.steps[3].state],
            [&State::Done, &State::Cancelled]
        );
        let last = ["check", "report", "approve", "planner", "person", "tool"];
        let mut ends = ends(&report);
        ends.retain(|end| end != "cause normal");
        assert!(ends.ends_with(&last.map(|actor| format!("{actor} shutdown"))), "{ends:?}");
    }

    #[tokio::test]
    async fn a_planner_that_is_killed_continues_from_what_was_done() {
        let (answer, voice) = thinking();
        let kill = async |planner: &PlannerRef| {
            asked(planner).await;
            // Its checkpoints are stored in order, so no earlier call waits after this one.
            planner.spend(0).await.unwrap();
            planner.kill();
            answer.send("yes".into()).unwrap();
            pending().await
        };
        let report = run_until("--no-crash", voice, kill).await;
        assert!(report.ok && ends(&report).contains(&"planner killed".into()), "{report}");
        assert!(report.steps[..3].iter().all(|step| step.attempts == 1), "{report}");
    }

    #[tokio::test]
    async fn a_failure_names_the_flag_that_helps() {
        assert!(finished("", "").await.reason.unwrap().contains("--answer"));
        let poor = finished("--budget 5", "yes").await;
        assert!(poor.tokens == 5 && poor.reason.unwrap().contains("--budget"));
        let (_answer, voice) = thinking();
        let late = run_until("--within-ms 200", voice, async |_| pending().await).await;
        assert!(late.reason.unwrap().contains("--within-ms"));
    }
}
