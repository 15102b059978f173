//! Random values that are the same in each replay.
//!
//! The values between two steps come from one recorded seed. A deploy that draws one more value therefore
//! changes none after the next step, and a fork draws new values from where it begins.

use super::flow::Flow;
use super::notes::Note;
use crate::codec::unique_id;

impl Flow {
    /// Returns a random UUID of version 4, which is the same in each replay. This is no step.
    ///
    /// # Examples
    /// ```
    /// # async fn run(flow: &mut mobula_durable::Flow) -> Result<(), mobula_actors::Fault> {
    /// let order = flow.uuid();
    /// flow.step("reserve", |_| async { Ok(order.len()) }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn uuid(&mut self) -> String {
        const VERSION_AND_VARIANT: u128 = 0x4 << 76 | 0x2 << 62;
        const THEIR_BITS: u128 = 0xf << 76 | 0x3 << 62;
        let mut text = format!("{:032x}", self.draw() & !THEIR_BITS | VERSION_AND_VARIANT);
        [8, 13, 18, 23].into_iter().for_each(|at| text.insert(at, '-'));
        text
    }

    /// Returns a random number from 0 to below 1, which is the same in each replay. This is no step.
    pub fn random(&mut self) -> f64 {
        let bits = (self.draw() >> (u128::BITS - f64::MANTISSA_DIGITS)) as u64;
        bits as f64 / (1u64 << f64::MANTISSA_DIGITS) as f64
    }

    fn draw(&mut self) -> u128 {
        let (mut state, step) = (self.execution.state(), self.steps + 1);
        if !state.history.seeds.contains_key(&step) {
            state.record(Note::Seed(&unique_id()).before(step));
        }
        let count = if self.draws.0 == step { self.draws.1 + 1 } else { 0 };
        self.draws = (step, count);
        let mut hasher = blake3::Hasher::new();
        hasher.update(state.history.seeds[&step].as_bytes()).update(&count.to_le_bytes());
        let mut bytes = [0; 16];
        hasher.finalize_xof().fill(&mut bytes);
        u128::from_le_bytes(bytes)
    }
}
