//! Handlers that wait for each other.

use std::time::Duration;

use mobula_actors::{Actor, ActorRef, CallError, Context, Engine, Fault, Lost, Reply};
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Calls the next actor of the route with the rest of it. The last one hangs.
struct Visit(Vec<ActorRef<Self>>, Duration, Reply<Option<CallError>>);

struct Visitor;

impl Actor for Visitor {
    type Args = ();
    type Msg = Visit;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(
        &mut self,
        Visit(route, timeout, reply): Visit,
        _: &mut Context<Self>,
    ) -> Result<(), Fault> {
        let Some((next, rest)) = route.split_first() else { return std::future::pending().await };
        // Later calls have more time, so that the first one ends first.
        let later = timeout + Duration::from_millis(50);
        reply.send(
            next.call(|reply| Visit(rest.to_vec(), later, reply)).timeout(timeout).await.err(),
        );
        Ok(())
    }
}

/// Returns the names of three actors, and the error of the first when it begins the route.
async fn visit(route: &[usize], timeout: Duration) -> (Vec<String>, CallError) {
    let (engine, mut actors) = (Engine::new(1, Handle::current()), Vec::new());
    for _ in 0..3 {
        actors.push(engine.spawn(Visitor::spec(())).await.unwrap());
    }
    let (route, began) =
        (route.iter().map(|place| actors[*place].clone()).collect(), Instant::now());
    let error = actors[0].call(|reply| Visit(route, timeout, reply)).timeout(100 * timeout).await;
    // CY-1.
    assert!(
        (timeout..timeout + Duration::from_millis(40)).contains(&began.elapsed()),
        "{:?}",
        began.elapsed()
    );
    let names =
        actors.iter().map(|actor| format!("{} {}", actor.inspect().unwrap().kind, actor.id()));
    (names.collect(), error.unwrap().unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_call_to_oneself_is_named() {
    for timeout in [Duration::from_millis(20), Duration::from_secs(5)] {
        let (names, error) = visit(&[0], timeout).await;
        assert_eq!(error, CallError::Unknown(Lost::Cycle(format!("{} calls itself", names[0]))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_cycle_of_calls_is_named() {
    let (names, error) = visit(&[1, 2, 0], Duration::from_secs(5)).await;
    let [first, second, third] = &names[..] else { unreachable!() };
    let cycle =
        format!("{first} waits for {second}, which waits for {third}, which waits for {first}");
    assert_eq!(error, CallError::Unknown(Lost::Cycle(cycle)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_answer_and_a_cycle_of_others_are_only_late() {
    for route in [&[1, 2][..], &[1, 2, 1]] {
        assert_eq!(
            visit(route, Duration::from_secs(5)).await.1,
            CallError::Unknown(Lost::Deadline)
        );
    }
}

#[test]
fn a_cycle_travels_as_the_deadline_that_earlier_releases_know() {
    let others =
        [Lost::Deadline, Lost::Dropped, Lost::Disconnected, Lost::Undecodable("why".into())];
    let pairs = others.map(|lost| (lost.clone(), lost));
    for (sent, received) in [(Lost::Cycle("x".into()), Lost::Deadline)].into_iter().chain(pairs) {
        assert_eq!(postcard::from_bytes(&postcard::to_vec(&sent).unwrap()), Ok(received.clone()));
        assert_eq!(
            rmp_serde::from_slice::<Lost>(&rmp_serde::to_vec(&sent).unwrap()).unwrap(),
            received
        );
    }
}
