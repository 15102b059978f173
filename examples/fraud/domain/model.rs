//! One-pass logistic regression over windows cut by event index.
//!
//! The learning rate of each weight follows AdaGrad (J. Duchi, E. Hazan, Y. Singer, "Adaptive
//! subgradient methods for online learning and stochastic optimization", 2011). Besides the
//! features themselves the model sees the product of each sign of a harsh giver with each sign of a
//! suspected receiver. A window is predicted on a device, by one product with the weights; the weights
//! are learned here, since each row changes them for the next.
//!
//! - M-1: a window is predicted with the weights before it, then learned in order; no prediction
//!   depends on a label of its own window or of a later one.
//! - M-2: sums run over the inputs in one order, which is the device's, and nothing is summed over rows,
//!   so the bits of the predictions depend only on the device and on how the stream is cut into windows,
//!   which is by index.
//! - M-3: a model restored from its encoding goes on exactly like the one that was encoded.

use mobula::device::{DeviceError, Queue};
use serde::{Deserialize, Serialize};

use super::features::{Features, GIVER_FEATURES, HARSHNESS, RECEIVER_FEATURES, SUSPICION};

/// What a device must have for a window and the weights: far less than this.
pub const VRAM_BYTES: u64 = 64 << 20;
/// Events in a window. The last window of a stream may be shorter.
pub const WINDOW: usize = 16;

const CROSSED: usize = (HARSHNESS.end - HARSHNESS.start) * (SUSPICION.end - SUSPICION.start);
const INPUTS: usize = 1 + GIVER_FEATURES + RECEIVER_FEATURES + CROSSED;
const LEARNING_RATE: f64 = 0.3;

/// The weights and, for each, the sum of its squared gradients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Model {
    weights: Vec<f64>,
    squares: Vec<f64>,
}

impl Default for Model {
    fn default() -> Self {
        Self { weights: vec![0.0; INPUTS], squares: vec![1.0; INPUTS] }
    }
}

impl Model {
    /// Predicts every row of one window, then learns the rows in order. Each row is the features of
    /// an event and whether it was a fraud; the predictions come in the order of the rows.
    pub fn score_window(
        &mut self,
        rows: &[(Features, bool)],
        device: &mut Queue,
    ) -> Result<Vec<f64>, DeviceError> {
        debug_assert!(rows.len() <= WINDOW, "a window has at most {WINDOW} rows");
        let inputs: Vec<_> = rows.iter().map(|(features, _)| inputs(features)).collect();
        let window = device.upload([rows.len(), INPUTS], inputs.as_flattened())?;
        let weights = device.upload([1, INPUTS], &self.weights)?;
        let logits = device.product(&window, &weights)?;
        let logits = device.read::<f64>(&logits, 0..rows.len())?;
        for (inputs, (_, label)) in inputs.iter().zip(rows) {
            self.learn(inputs, *label);
        }
        Ok(logits.into_iter().map(probability).collect())
    }

    fn predict(&self, inputs: &[f64; INPUTS]) -> f64 {
        let mut logit = 0.0;
        for (weight, input) in self.weights.iter().zip(inputs) {
            logit += weight * input;
        }
        probability(logit)
    }

    fn learn(&mut self, inputs: &[f64; INPUTS], label: bool) {
        let error = self.predict(inputs) - f64::from(u8::from(label));
        let state = self.weights.iter_mut().zip(&mut self.squares);
        for ((weight, squares), input) in state.zip(inputs) {
            let gradient = error * input;
            *squares += gradient * gradient;
            *weight -= LEARNING_RATE * gradient / squares.sqrt();
        }
    }
}

fn probability(logit: f64) -> f64 {
    1.0 / (1.0 + (-logit).exp())
}

/// The constant, both halves, and the products.
fn inputs(features: &Features) -> [f64; INPUTS] {
    let mut inputs = [1.0; INPUTS];
    let (halves, crossed) = inputs[1..].split_at_mut(GIVER_FEATURES + RECEIVER_FEATURES);
    halves[..GIVER_FEATURES].copy_from_slice(&features.giver);
    halves[GIVER_FEATURES..].copy_from_slice(&features.receiver);
    let suspicion = &features.receiver[SUSPICION];
    for (row, harsh) in crossed.chunks_mut(suspicion.len()).zip(&features.giver[HARSHNESS]) {
        for (cross, suspected) in row.iter_mut().zip(suspicion) {
            *cross = harsh * suspected;
        }
    }
    inputs
}

#[cfg(test)]
mod tests {
    use super::*;
    use mobula::device::Cpu;

    fn score(model: &mut Model, rows: &[(Features, bool)]) -> Vec<f64> {
        let mut device = Queue::new(Box::new(Cpu), VRAM_BYTES);
        model.score_window(rows, &mut device).unwrap()
    }

    /// Rows whose label is told by one feature.
    fn rows(count: usize) -> Vec<(Features, bool)> {
        let row = |at: usize| {
            let label = at.is_multiple_of(3);
            let mut features = Features::default();
            features.giver[1] = if label { 0.9 } else { 0.1 };
            features.receiver[6] = (at % 7) as f64 / 7.0;
            (features, label)
        };
        (0..count).map(row).collect()
    }

    #[test]
    fn the_model_learns_what_tells_frauds_apart() {
        let (mut model, rows) = (Model::default(), rows(1_600));
        let mut last = Vec::new();
        for window in rows.chunks(WINDOW) {
            last = score(&mut model, window);
        }
        for (prediction, (_, label)) in last.iter().zip(&rows[1_600 - WINDOW..]) {
            assert_eq!(*prediction > 0.5, *label, "predicted {prediction}");
        }
    }

    // M-1
    #[test]
    fn labels_of_a_window_reach_only_the_predictions_after_it() {
        let rows = rows(2 * WINDOW);
        let mut flipped = rows.clone();
        flipped[0].1 = !flipped[0].1;
        let (mut model, mut other) = (Model::default(), Model::default());
        assert_eq!(score(&mut model, &rows[..WINDOW]), score(&mut other, &flipped[..WINDOW]));
        assert_ne!(score(&mut model, &rows[WINDOW..]), score(&mut other, &rows[WINDOW..]));
    }

    // M-2
    #[test]
    fn a_row_is_predicted_alike_alone_and_in_its_window() {
        let rows = rows(WINDOW + 3);
        let mut model = Model::default();
        score(&mut model, &rows[..WINDOW]);
        let together = score(&mut model.clone(), &rows[WINDOW..]);
        for (row, prediction) in rows[WINDOW..].iter().zip(together) {
            assert_eq!(score(&mut model.clone(), &[*row]), [prediction]);
        }
    }

    // M-3
    #[test]
    fn a_restored_model_goes_on_bit_for_bit() {
        let (mut model, rows) = (Model::default(), rows(10 * WINDOW));
        rows[..5 * WINDOW].chunks(WINDOW).for_each(|window| drop(score(&mut model, window)));
        let bytes = postcard::to_vec(&model).unwrap();
        let mut restored: Model = postcard::from_bytes(&bytes).unwrap();
        for window in rows[5 * WINDOW..].chunks(WINDOW) {
            assert_eq!(score(&mut model, window), score(&mut restored, window));
        }
        assert_eq!(model, restored);
    }
}
