//! The device stage: many texts at a time through both layers.

use mobula::device::{Buffer, DeviceError, Queue};
use mobula::prelude::*;

use crate::layers::{BUCKETS, Grams, HIDDEN, OUTPUTS, activated, first, normalised, second};

/// Texts that go through the layers together.
const BATCH: usize = 16;
/// The first layer, and a batch of texts, each with a number for every bucket.
pub const VRAM_BYTES: u64 = ((HIDDEN + BATCH) * BUCKETS * size_of::<f32>()) as u64 + (1 << 20);

pub struct Embedder {
    queue: Queue,
    first: Buffer,
    second: Buffer,
}

#[mobula::actor]
impl Embedder {
    fn new(ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let mut queue = Queue::of(ctx)?;
        let mut weights = queue.zeros::<f32>([HIDDEN, BUCKETS])?;
        for hidden in 0..HIDDEN {
            let row: Vec<f32> = (0..BUCKETS).map(|bucket| first(hidden, bucket)).collect();
            queue.write(&mut weights, hidden, &row)?;
        }
        let last =
            (0..OUTPUTS).flat_map(|output| (0..HIDDEN).map(move |from| second(output, from)));
        let last: Vec<f64> = last.collect();
        Ok(Self { second: queue.upload([OUTPUTS, HIDDEN], &last)?, first: weights, queue })
    }

    pub fn device(&self) -> String {
        self.queue.name()
    }

    /// Returns the vector of a text. Those that are waiting by then go through the layers with it.
    pub async fn embed(
        &mut self,
        grams: Grams,
        reply: Reply<Vec<f32>>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        let (mut texts, mut replies) = (Vec::new(), Vec::new());
        for message in ctx.fill(EmbedderMsg::Embed { grams, reply }, BATCH).await {
            match message {
                EmbedderMsg::Device { reply } => reply.send(self.device()),
                EmbedderMsg::Embed { grams, reply } => {
                    texts.push(grams);
                    replies.push(reply);
                }
            }
        }
        let vectors = self.through_layers(&texts)?;
        replies.into_iter().zip(vectors).for_each(|(reply, vector)| reply.send(vector));
        Ok(())
    }

    fn through_layers(&mut self, texts: &[Grams]) -> Result<Vec<Vec<f32>>, DeviceError> {
        let mut counts = vec![0.0_f32; texts.len() * BUCKETS];
        for (row, grams) in counts.as_chunks_mut::<BUCKETS>().0.iter_mut().zip(texts) {
            grams.iter().for_each(|&(bucket, count)| row[bucket as usize] = count);
        }
        let counts = self.queue.upload([texts.len(), BUCKETS], &counts)?;
        let sums = self.queue.product(&counts, &self.first)?;
        let sums = self.queue.read::<f32>(&sums, 0..texts.len())?;
        let hidden: Vec<f64> = sums.into_iter().map(activated).collect();
        let hidden = self.queue.upload([texts.len(), HIDDEN], &hidden)?;
        let outputs = self.queue.product(&hidden, &self.second)?;
        let outputs = self.queue.read::<f64>(&outputs, 0..texts.len())?;
        Ok(outputs.as_chunks::<OUTPUTS>().0.iter().map(|it| normalised(it)).collect())
    }
}
