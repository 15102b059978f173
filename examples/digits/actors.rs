//! The messages of the two actors in Python, and the two actors in Rust.

use std::time::Duration;

use mobula::actors::Retry;
use mobula::prelude::*;

/// An image has 8 by 8 pixels, each from 0 to 16.
pub const PIXELS: usize = 64;
/// A classifier that needs longer has lost its process, and another one is asked.
const BATCH_WITHIN: Duration = Duration::from_secs(2);
/// Classifying twice does no harm, so it does not matter whether a lost batch had run.
const RETRY: Retry =
    Retry::retries(99).idempotent().backoff(Duration::from_millis(1), Duration::from_millis(50));

/// Each variant calls the method of that name in `teacher.py`.
#[derive(Serialize, Deserialize)]
pub enum TeacherMsg {
    Lesson(Reply<Lesson>),
}
protocol!(TeacherMsg = "digits.teacher/1");

/// Each variant calls the method of that name in `classifier.py`.
#[derive(Serialize, Deserialize)]
pub enum ClassifierMsg {
    Classify { images: Array, answers: Reply<Array> },
    Process(Reply<i32>),
}
protocol!(ClassifierMsg = "digits.classifier/1");

/// The model, and its answers in the process that has trained it.
#[derive(Serialize, Deserialize)]
pub struct Lesson {
    pub images: Array,
    pub answers: Array,
    /// Measured on the images that were not used in training.
    pub accuracy: f64,
    /// The pickled model, for other Python processes.
    pub model: Payload,
    pub coefficients: Array,
    pub intercepts: Array,
}

/// An array of numpy.
#[derive(Clone, Serialize, Deserialize)]
pub struct Array {
    pub dtype: String,
    pub shape: Vec<u64>,
    pub data: Payload,
}

impl Array {
    /// Cuts images into batches of `size`, without copying them.
    pub fn batches(&self, size: usize) -> impl Iterator<Item = Self> {
        self.data.0.chunks(size * PIXELS).map(|pixels| Self {
            dtype: self.dtype.clone(),
            shape: vec![(pixels.len() / PIXELS) as u64, PIXELS as u64],
            data: Payload(self.data.0.slice_ref(pixels)),
        })
    }

    fn floats(&self) -> Vec<f64> {
        self.data.0.as_chunks().0.iter().map(|number| f64::from_le_bytes(*number)).collect()
    }
}

/// Has batches classified by whichever process is alive.
pub struct Feeder {
    classifiers: Vec<ActorRef<ClassifierMsg>>,
    next: usize,
}

#[mobula::actor]
impl Feeder {
    fn new(classifiers: Vec<ActorRef<ClassifierMsg>>) -> Self {
        Self { classifiers, next: 0 }
    }

    /// Returns the digits, and how often the batch had to be sent again.
    pub async fn classify(&mut self, images: Array) -> Result<(Array, usize), CallError> {
        let first = self.next;
        let ask_next = || {
            let classifier = &self.classifiers[self.next % self.classifiers.len()];
            self.next += 1;
            let images = images.clone();
            classifier
                .call(|answers| ClassifierMsg::Classify { images, answers })
                .timeout(BATCH_WITHIN)
        };
        let digits = RETRY.run(ask_next).await?;
        Ok((digits, self.next - first - 1))
    }
}

/// The same model without Python: each digit has a weight for every pixel, and an intercept.
pub struct Linear {
    coefficients: Vec<f64>,
    intercepts: Vec<f64>,
}

#[mobula::actor]
impl Linear {
    fn new(coefficients: Array, intercepts: Array) -> Self {
        Self { coefficients: coefficients.floats(), intercepts: intercepts.floats() }
    }

    pub fn classify(&self, images: Array) -> Vec<u8> {
        images.data.0.as_chunks::<PIXELS>().0.iter().map(|image| self.digit(image)).collect()
    }

    fn digit(&self, image: &[u8]) -> u8 {
        let score = |(weights, intercept): (&[f64; PIXELS], &f64)| {
            let terms = weights.iter().zip(image).map(|(weight, pixel)| weight * f64::from(*pixel));
            terms.sum::<f64>() + intercept
        };
        let scores = self.coefficients.as_chunks().0.iter().zip(&self.intercepts).map(score);
        let best = scores.enumerate().max_by(|(_, one), (_, other)| one.total_cmp(other));
        best.map_or(0, |(digit, _)| digit as u8)
    }
}
