//! The calls with which a job has sampled the types of a stage, so that it need not make them again.
//!
//! A stage may count its rows or have effects, and its calls may cost money.

use std::collections::VecDeque;

use arrow::array::RecordBatch;
use parking_lot::Mutex;

use super::Outcome;
use crate::widening;

/// The input and the outcome of each call that has not been used yet, in their order.
#[derive(Default)]
pub(crate) struct Sampled(Mutex<VecDeque<(RecordBatch, Outcome)>>);

impl Sampled {
    pub(crate) fn keep(&self, input: RecordBatch, outcome: Outcome) {
        self.0.lock().push_back((input, outcome));
    }

    /// If `rows` begin with the input of the next call, returns the length of that and its outcome, once.
    pub(crate) fn take(&self, rows: &RecordBatch) -> Option<(usize, Outcome)> {
        let (input, outcome) = self.0.lock().pop_front_if(|(input, _)| begins_with(rows, input))?;
        Some((input.num_rows(), outcome))
    }
}

/// The types of `rows` may have become wider since `start` was sampled.
fn begins_with(rows: &RecordBatch, start: &RecordBatch) -> bool {
    start.num_rows() <= rows.num_rows()
        && widening::convert(start, rows.schema_ref())
            .is_ok_and(|start| start.columns() == rows.slice(0, start.num_rows()).columns())
}
