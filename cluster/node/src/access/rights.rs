//! Checks a request of another node against the [table of requests](super::requests).

use std::ops::ControlFlow;

use mobula_actors::Why;
use mobula_actors::wire::Request;
use mobula_net::{Denied, Verb};

use super::requests::{Guard, Row, rows_of};

/// Returns the reason why a request is refused, given the rights that its sender has (RQ-1).
pub(crate) fn check(
    protocol: &str,
    request: &Request<'_>,
    is_granted: impl Fn(Verb) -> bool,
) -> Result<(), fn() -> Why> {
    let unlisted: fn() -> Why = || Why::Denied("no member may send this request".into());
    match guard_of(rows_of(protocol), request).ok_or(unlisted)? {
        Guard::Right(verb) if !is_granted(verb) => Err(reason(verb)),
        Guard::Either(one, other) if !is_granted(one) && !is_granted(other) => Err(reason(other)),
        // The right `code` is checked before a message is decoded.
        _ => Ok(()),
    }
}

/// Returns the reason as a function, for `wire::discarding`, which takes no text.
pub(crate) fn reason(verb: Verb) -> fn() -> Why {
    match verb {
        Verb::Start => || denied(Verb::Start),
        Verb::End => || denied(Verb::End),
        Verb::Message => || denied(Verb::Message),
        Verb::Watch => || denied(Verb::Watch),
        Verb::Locate => || denied(Verb::Locate),
        Verb::Name => || denied(Verb::Name),
        Verb::Find => || denied(Verb::Find),
        Verb::Checkpoint => || denied(Verb::Checkpoint),
        Verb::Members => || denied(Verb::Members),
        Verb::Objects => || denied(Verb::Objects),
    }
}

pub(crate) fn denied(verb: Verb) -> Why {
    Why::Denied(Denied::Verb(verb).to_string().into())
}

fn guard_of(rows: &[Row], request: &Request<'_>) -> Option<Guard> {
    let paths = || rows.iter().flat_map(|(paths, guard, _)| paths.iter().map(|it| (*it, *guard)));
    let mut found = paths().find(|(path, _)| *path == "*").map(|(_, guard)| guard);
    if found.is_some() {
        return found;
    }
    // A path has one variant, or two.
    let mut outer = None;
    request.visit_variants(&mut |variant| {
        let matches = |path: &str| match outer {
            None => path == variant,
            Some(outer) => path.split_once('.') == Some((outer, variant)),
        };
        found = paths().find(|(path, _)| matches(path)).map(|(_, guard)| guard);
        let leads_on = |path: &str| path.split_once('.').is_some_and(|(first, _)| first == variant);
        let goes_on = outer.is_none() && paths().any(|(path, _)| leads_on(path));
        outer = Some(variant);
        if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    found
}
