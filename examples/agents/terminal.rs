//! Prints the progress, and reads the answer of the person.

use std::fmt::Display;
use std::io::{BufRead, Write};
use std::time::Instant;

use crate::graph::{Answer, State, Step};

/// Prints the progress, with the time since the start.
#[derive(Clone, Copy)]
pub struct Screen {
    pub print: fn(&str),
    pub began: Instant,
}

impl Screen {
    /// With `json`, the standard output is reserved for the result.
    pub fn new(json: bool) -> Self {
        // The work goes on even if nobody reads these lines.
        let stderr: fn(&str) = |text| drop(std::io::stderr().write_all(text.as_bytes()));
        let stdout: fn(&str) = |text| drop(std::io::stdout().write_all(text.as_bytes()));
        Self { print: if json { stderr } else { stdout }, began: Instant::now() }
    }

    pub fn say(&self, who: &str, what: impl Display) {
        let seconds = self.began.elapsed().as_secs_f64();
        (self.print)(&format!("{seconds:7.2} s  {who:<10} {what}\n"));
    }

    /// Says what a step is doing, or what has come of it.
    pub fn show(&self, Step { name, state, attempts, text, .. }: &Step) {
        match (state, text) {
            (State::Done, Some(text)) => self.say(name, format_args!("says: {text}")),
            (_, Some(why)) => self.say(name, format_args!("failed: {why}")),
            (_, None) => self.say(name, format_args!("attempt {attempts}")),
        }
    }
}

/// Returns the first line that is not empty.
pub fn read_answer(input: impl BufRead, screen: Screen) -> Answer {
    for line in input.lines() {
        match line.as_deref().map(str::trim) {
            Ok("") => screen.say("person", "says nothing, and is asked again"),
            Ok(answer) => return Ok(answer.into()),
            Err(error) => {
                return Err(format!(
                    "the standard input cannot be read: {error}; pass --answer TEXT"
                ));
            }
        }
    }
    Err("the standard input ended before an answer came; run it in a terminal, write a line into \
         the pipe, or pass --answer TEXT"
        .into())
}
