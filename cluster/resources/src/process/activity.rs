//! Whether a process that does not respond is hung or busy: C code in Python can keep every thread from
//! responding.

use std::time::Duration;

use rustix::process::Pid;

use super::program::{Program, SILENCE_DEFAULT};

/// Interval at which a silent child is pinged.
pub(super) const BEAT: Duration = Duration::from_secs(1);
/// Processor time, in hundredths of a second for each beat, from which a process counts as busy. It is low
/// because many processes may share a core.
const BUSY_TICKS: u64 = 5;

/// What a process has done since it last sent a frame.
#[derive(Default)]
pub(super) struct Activity {
    /// Beats without a frame.
    silent: u32,
    /// Beats without a frame and without use of the processor.
    idle: u32,
    /// Processor time that it had used at the last beat.
    ticks: u64,
}

impl Activity {
    /// Notes that a frame arrived.
    pub(super) fn responded(&mut self) {
        (self.silent, self.idle) = (0, 0);
    }

    /// Notes a beat without a frame, after `ticks` of processor time in total. Returns how long the process
    /// has been silent if it counts as hung. A busy one may be silent for as long as a message may take.
    pub(super) fn missed_beat(&mut self, ticks: u64, program: &Program) -> Option<Duration> {
        let before = std::mem::replace(&mut self.ticks, ticks);
        if ticks.saturating_sub(before) >= BUSY_TICKS {
            self.idle = 0;
        }
        let (silent, idle) = (BEAT * self.silent, BEAT * self.idle);
        self.silent += 1;
        self.idle += 1;
        let silence = program.silence();
        if idle >= silence {
            return Some(silence);
        }
        let limit = program.busy?.max(silence.min(SILENCE_DEFAULT));
        (silent >= limit).then_some(silent)
    }
}

/// The processor time that a process has used, in hundredths of a second; 0 if it is unknown.
pub(super) fn ticks(process: Pid) -> u64 {
    mobula_platform::usage::sample().ticks(process.as_raw_nonzero().get()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of silent beats after which a process counts as hung that uses `ticks` in each.
    fn beats(program: &Program, ticks: u64) -> Option<u64> {
        let mut activity = Activity::default();
        (0..1_000).find(|beat| activity.missed_beat(beat * ticks, program).is_some())
    }

    #[test]
    fn a_process_is_hung_when_it_neither_responds_nor_computes() {
        let program = Program::new("worker");
        assert_eq!(beats(&program, 0), Some(10));
        assert_eq!(beats(&program, BUSY_TICKS - 1), Some(10));
        assert_eq!(beats(&program, BUSY_TICKS), None);
        assert_eq!(beats(&Program::python("worker.py"), 0), Some(300));
    }

    #[test]
    fn a_busy_process_may_be_silent_for_as_long_as_a_message_may_take() {
        let within = |seconds| Program::new("worker").message_timeout(Duration::from_secs(seconds));
        assert_eq!(beats(&within(60), 100), Some(60));
        // The default silence applies if a message may take less.
        assert_eq!(beats(&within(1), 100), Some(10));
        assert_eq!(beats(&within(1).hung_after(Duration::from_secs(2)), 100), Some(2));
    }
}
