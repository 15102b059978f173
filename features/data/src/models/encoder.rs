//! Turns texts into tokens, and the token vectors of a model into one vector for each text.

use std::cmp::Reverse;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{Array, FixedSizeListArray, Float32Array, StringArray};
use arrow::datatypes::{DataType, Field};
use mobula_actors::Fault;
use ort::session::Session;
use ort::value::Tensor;
use tokenizers::{EncodeOptions, Override, Tokenizer, TruncationParams};

use super::settings::{Pooling, Settings};

/// The most tokens in one run of the model, which bounds its memory.
const RUN_TOKENS_MAX: usize = 4_096;

pub(super) struct Encoder {
    session: Session,
    tokenizer: Tokenizer,
    options: EncodeOptions,
    pooling: Pooling,
    dimensions: usize,
}

/// A row and its tokens.
type Tokens = (usize, Vec<u32>);

impl Encoder {
    pub(super) fn new(
        session: Session,
        tokenizer: &Path,
        Settings { tokens_max, pooling }: Settings,
    ) -> Result<Self, Fault> {
        let unusable = |cause| Fault::new(format!("{}: {cause}", tokenizer.display()));
        let tokenizer = tokenizers::from_file(tokenizer).map_err(unusable)?;
        let mut options = EncodeOptions::default();
        options.padding = Override::Off;
        options.truncation = Override::With(TruncationParams::new(tokens_max));
        let mut encoder = Self { session, tokenizer, options, pooling, dimensions: 0 };
        encoder.dimensions = encoder.run(&[(0, encoder.tokenize("a")?)])?.concat().len();
        Ok(encoder)
    }

    pub(super) fn encode(&mut self, texts: &StringArray) -> Result<FixedSizeListArray, Fault> {
        let present = texts.iter().enumerate().filter_map(|(row, text)| Some((row, text?)));
        let mut all = present
            .map(|(row, text)| Ok((row, self.tokenize(text)?)))
            .collect::<Result<Vec<_>, Fault>>()?;
        all.sort_by_key(|(_, tokens)| Reverse(tokens.len()));
        let (mut values, mut rest) = (vec![0.0; texts.len() * self.dimensions], &all[..]);
        while !rest.is_empty() {
            let (group, others) = rest.split_at(group_size(rest));
            for ((row, _), vector) in group.iter().zip(self.run(group)?) {
                values[row * self.dimensions..][..self.dimensions].copy_from_slice(&vector);
            }
            rest = others;
        }
        let item = Arc::new(Field::new_list_field(DataType::Float32, true));
        let values = Arc::new(Float32Array::from(values));
        Ok(FixedSizeListArray::try_new(
            item,
            self.dimensions as i32,
            values,
            texts.nulls().cloned(),
        )?)
    }

    fn tokenize(&self, text: &str) -> Result<Vec<u32>, Fault> {
        let encodings = self.tokenizer.encode(text, &self.options).wait();
        Ok(encodings.map_err(|cause| Fault::new(cause.to_string()))?[0].ids().to_vec())
    }

    /// The first text is the longest.
    fn run(&mut self, group: &[Tokens]) -> Result<Vec<Vec<f32>>, Fault> {
        let width = group[0].1.len().max(1);
        let inputs = self
            .session
            .inputs()
            .iter()
            .map(|it| Ok((it.name().to_owned(), input(it.name(), group, width)?)));
        let inputs = inputs.collect::<Result<Vec<_>, Fault>>()?;
        let outputs = self.session.run(inputs)?;
        let (shape, states) = outputs[0].try_extract_tensor::<f32>()?;
        let [_, _, dimensions @ 1..=i64::MAX] = shape[..] else {
            return Err(Fault::new(
                "the model has no vector for each token; export it for feature extraction",
            ));
        };
        let dimensions = dimensions as usize;
        let texts = group.iter().zip(states.chunks_exact(width * dimensions));
        Ok(texts
            .map(|((_, tokens), states)| {
                pool(&states[..tokens.len() * dimensions], dimensions, self.pooling)
            })
            .collect())
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encoder").field("session", &self.session).finish_non_exhaustive()
    }
}

/// Padding costs as much as text, so only texts of almost the same length run together.
fn group_size(sorted: &[Tokens]) -> usize {
    let width = sorted[0].1.len();
    let similar = sorted.partition_point(|(_, tokens)| tokens.len() >= width - width / 12);
    similar.min(RUN_TOKENS_MAX / width.max(1)).max(1)
}

fn input(name: &str, group: &[Tokens], width: usize) -> Result<Tensor<i64>, Fault> {
    let value: fn(&u32) -> i64 = match name {
        "input_ids" => |token| i64::from(*token),
        "attention_mask" => |_| 1,
        "token_type_ids" => |_| 0,
        _ => {
            return Err(Fault::new(format!(
                "the model needs the input `{name}`; name a text encoder"
            )));
        }
    };
    let padded = group
        .iter()
        .flat_map(|(_, tokens)| (0..width).map(move |at| tokens.get(at).map_or(0, value)));
    Ok(Tensor::from_array(([group.len(), width], padded.collect::<Vec<_>>()))?)
}

fn pool(states: &[f32], dimensions: usize, pooling: Pooling) -> Vec<f32> {
    let (tokens, zeros) = (states.chunks_exact(dimensions), vec![0.0; dimensions]);
    let combine = |operation: fn(f32, f32) -> f32| {
        tokens.clone().map(<[f32]>::to_vec).reduce(|mut all, token| {
            all.iter_mut().zip(token).for_each(|(value, other)| *value = operation(*value, other));
            all
        })
    };
    let pooled = match pooling {
        Pooling::Mean => combine(|sum, value| sum + value),
        Pooling::Max => combine(f32::max),
        Pooling::FirstToken => tokens.clone().next().map(<[f32]>::to_vec),
        Pooling::LastToken => tokens.clone().next_back().map(<[f32]>::to_vec),
    };
    let values = pooled.unwrap_or(zeros);
    let length =
        values.iter().map(|value| value * value).sum::<f32>().sqrt().max(f32::MIN_POSITIVE);
    values.into_iter().map(|value| value / length).collect()
}
