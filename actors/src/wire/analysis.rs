//! Finds out whether the values of a type may be sent by position. Internal: no promise of stability.
//!
//! A shape only says how a type is read. So each made-up value is also written by position and read back,
//! which shows where serde does not do the same in both directions. One such case is a variant behind one
//! with `#[serde(skip)]`: it is counted when the enum is written, and not when it is read.

use std::any::{TypeId, type_name};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use scoped_tls::scoped_thread_local;

use super::aliases::Aliases;
use super::decoding::{Place, Reading, Slot, decode_into};
use super::encoding::{Mode, encode_erased};
use super::erased::{Decode, Encode, Error, Source, Token};
use super::named::form;
use super::offline::Offline;
use super::shape::{Shape, fnv};
use super::trace::{INSTEAD, SAMPLES, trace};
use super::trial::Trial;
use super::{Outgoing, Payloads, Wire};
use crate::actor::{Actor, NoState};
use crate::carrier::Carrier;
use crate::engine::Engine;

/// The number of samples that are kept of a type.
const SAMPLES_MAX: usize = 1_024;

/// What is known about a type.
#[derive(Debug)]
pub struct Analysis {
    /// How its values are read.
    pub shape: Shape,
    /// Two types with the same fingerprint can exchange values by position. `None` if the shape does not
    /// say everything about the type.
    pub fingerprint: Option<u64>,
    /// Describes a value that is read as another one by position.
    pub doubt: Option<String>,
    /// Made-up values with names, which together have each variant and field that could be traced.
    samples: Vec<Vec<u8>>,
    /// The same for the answers, by the variant of the message and the place of the reply in it.
    answers: Answers,
    sampler: Sampler,
    aliases: OnceLock<Aliases>,
}

type Answers = BTreeMap<String, (Sampler, Vec<Vec<u8>>)>;

/// Reads a value of one type, and shows it to a function.
pub(crate) type Sampler = fn(&mut dyn Source<'_>, &mut dyn FnMut(&dyn Encode)) -> Result<(), Error>;

scoped_thread_local!(static FINDINGS: RefCell<Findings>);

struct Findings {
    carrier: Arc<dyn Carrier>,
    needs_names: bool,
    doubt: Option<String>,
    samples: Vec<Vec<u8>>,
    answers: Answers,
    /// The answers in the message that is being made.
    unplaced: Vec<(Sampler, Vec<u8>)>,
}

/// The analyses that an engine has made.
#[derive(Default)]
struct Analyses(Mutex<HashMap<TypeId, Arc<Analysis>>>);

impl Analysis {
    /// Returns the analysis of `T`. The first call for a type can take milliseconds.
    #[must_use]
    pub fn of<T: Wire>(engine: &Engine) -> Arc<Self> {
        Self::cached(engine, TypeId::of::<T>(), sample::<T>)
    }

    /// Returns the analysis of the [saved state](Actor::saved_state) of `A`, if it has one.
    #[must_use]
    pub fn of_state<A: Actor>(engine: &Engine) -> Option<Arc<Self>> {
        fn of_type<S: Wire>(_: Option<&S>, engine: &Engine) -> Option<Arc<Analysis>> {
            (TypeId::of::<S>() != TypeId::of::<NoState>()).then(|| Analysis::of::<S>(engine))
        }
        of_type(None::<&A>.and_then(A::saved_state), engine)
    }

    /// Returns made-up values with names, which have each variant and field, and the limits of each number.
    #[must_use]
    pub fn values(&self, engine: &Engine) -> Vec<Vec<u8>> {
        self.with_extremes(engine, self.sampler, &self.samples)
    }

    /// Whether [`values`](Self::values) shows all that the type can hold.
    #[must_use]
    pub fn is_fully_sampled(&self) -> bool {
        self.shape.is_complete()
    }

    /// Returns the same for the answers, each with the name of its reply.
    #[must_use]
    pub fn answers(&self, engine: &Engine) -> Vec<(String, Vec<u8>)> {
        let of_reply = |(reply, (sampler, samples)): (&String, &(Sampler, Vec<Vec<u8>>))| {
            std::iter::repeat(reply.clone()).zip(self.with_extremes(engine, *sampler, samples))
        };
        self.answers.iter().flat_map(of_reply).collect()
    }

    /// Returns the other names that the type takes for its variants and fields.
    #[must_use]
    pub fn aliases(&self, engine: &Engine) -> &Aliases {
        let shape = || self.shape.clone();
        let find = || Aliases::find(&Trial::new(engine, self.sampler, &shape), &self.samples);
        self.aliases.get_or_init(find)
    }

    /// Like [`try_reading`](Self::try_reading), for an answer. One to an unknown reply is never asked for.
    ///
    /// # Errors
    /// Returns why the answer is refused.
    pub fn try_reading_answer(
        &self,
        engine: &Engine,
        reply: &str,
        named: &[u8],
    ) -> Result<(), String> {
        self.answers
            .get(reply)
            .map_or(Ok(()), |(sampler, _)| self.try_as(engine, *sampler, named).map(drop))
    }

    /// Reads a value with names as one of this type, without any effect on `engine`. Returns the places of
    /// the fields that the type leaves out.
    ///
    /// # Errors
    /// Returns why the value is refused.
    pub fn try_reading(&self, engine: &Engine, named: &[u8]) -> Result<Vec<String>, String> {
        self.try_as(engine, self.sampler, named)
    }

    /// Returns why this type would refuse a state that it has written itself. A type with a fingerprint reads all
    /// of its values, so that costs nothing.
    pub(crate) fn why_unreadable(&self, engine: &Engine, named: &[u8]) -> Option<String> {
        if self.fingerprint.is_some() {
            return None;
        }
        self.why_refused(engine, named)
    }

    /// Returns why this type refuses a stored value.
    #[must_use]
    pub fn why_refused(&self, engine: &Engine, named: &[u8]) -> Option<String> {
        self.with_stored_trial(engine, |trial| trial.read(named).err())
    }

    /// Returns a value without data for each form in which another version of this type has stored one of `values`.
    /// It is `None` if the type refuses the value, or all that could stand in for it.
    pub fn stand_ins(
        &self,
        engine: &Engine,
        values: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> Vec<Option<Vec<u8>>> {
        let texts = || {
            SAMPLES
                .iter()
                .filter_map(|it| if let Token::Text(text) = it { Some(*text) } else { None })
        };
        let mut seen = HashSet::new();
        self.with_stored_trial(engine, |trial| {
            let is_older = |value: &Vec<u8>| {
                let stored = form(value, "");
                seen.insert(stored.clone())
                    && trial.rewrite(value).is_none_or(|again| form(&again, "") != stored)
            };
            let stand_in = |value: Vec<u8>| {
                trial.read(&value).ok()?;
                texts().filter_map(|text| form(&value, text)).find(|it| trial.read(it).is_ok())
            };
            values.filter(is_older).map(stand_in).collect()
        })
    }

    fn with_stored_trial<R>(&self, engine: &Engine, work: impl FnOnce(&Trial<'_>) -> R) -> R {
        let shape = || self.shape.clone();
        let mut trial = Trial::new(engine, self.sampler, &shape);
        trial.is_stored = true;
        work(&trial)
    }

    fn try_as(
        &self,
        engine: &Engine,
        sampler: Sampler,
        named: &[u8],
    ) -> Result<Vec<String>, String> {
        Trial::new(engine, sampler, &|| self.shape.clone()).read(named)
    }

    /// Leaves out what the type itself refuses, since a date or an id may not take every number.
    fn with_extremes(
        &self,
        engine: &Engine,
        sampler: Sampler,
        samples: &[Vec<u8>],
    ) -> Vec<Vec<u8>> {
        let extremes = samples.iter().flat_map(|sample| super::named::extremes(sample));
        let mut all = Vec::from_iter(samples.iter().cloned().chain(extremes));
        all.retain(|value| self.try_as(engine, sampler, value).is_ok());
        all.dedup();
        all
    }

    pub(super) fn cached(engine: &Engine, of: TypeId, sampler: Sampler) -> Arc<Self> {
        let all = engine.attached::<Analyses>();
        let all = || all.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all().get(&of).cloned();
        // This runs code of the type, so it must not hold the lock.
        let analysis = known.unwrap_or_else(|| Arc::new(Self::make(engine, sampler)));
        all().entry(of).or_insert(analysis).clone()
    }

    fn make(engine: &Engine, sampler: Sampler) -> Self {
        let (carrier, (doubt, samples, answers, unplaced)) =
            (Offline::beside(engine), Default::default());
        let findings = Findings {
            carrier: carrier.clone(),
            needs_names: false,
            doubt,
            samples,
            answers,
            unplaced,
        };
        let findings = RefCell::new(findings);
        let make = |walker: &mut dyn Source<'_>| {
            findings.borrow_mut().unplaced.clear();
            let mut keep = |value: &dyn Encode| {
                if let Some(named) = examine(value, sampler) {
                    findings.borrow_mut().keep(named);
                }
            };
            sampler(walker, &mut keep).is_ok()
        };
        let shape = FINDINGS.set(&findings, || trace(&carrier, &make));
        let Findings { needs_names, doubt, samples, answers, .. } = findings.into_inner();
        let is_exact = shape.is_complete() && !needs_names && doubt.is_none();
        let fingerprint = is_exact.then(|| fnv(0, &shape.encode()));
        Self { shape, fingerprint, doubt, samples, answers, sampler, aliases: OnceLock::new() }
    }
}

pub(crate) fn sample<T: Wire>(
    source: &mut dyn Source<'_>,
    show: &mut dyn FnMut(&dyn Encode),
) -> Result<(), Error> {
    let mut value = None::<T>;
    value.decode_from(source)?;
    value.iter().for_each(|value| show(&value));
    Ok(())
}

/// Returns the sampler of the [saved state](Actor::saved_state) of `A`, if `S` is that type.
pub(crate) fn sampler_of_state<A: Actor, S>() -> Option<Sampler> {
    fn of_type<Saved: Wire>(_: Option<&Saved>, name: &str) -> Option<Sampler> {
        (type_name::<Saved>() == name).then_some(sample::<Saved>)
    }
    // A `TypeId` would need a bound that `Context::restored` does not have.
    of_type(None::<&A>.and_then(A::saved_state), type_name::<S>())
}

/// Examines the made-up answer to a reply, if its message is being analysed.
pub(crate) fn note_answer(answer: &dyn Encode, sampler: Sampler) {
    if FINDINGS.is_set()
        && let Some(named) = examine(answer, sampler)
    {
        FINDINGS.with(|findings| findings.borrow_mut().unplaced.push((sampler, named)));
    }
}

impl Findings {
    fn keep(&mut self, message: Vec<u8>) {
        let add = |list: &mut Vec<Vec<u8>>, sample| {
            if list.len() < SAMPLES_MAX && !list.contains(&sample) {
                list.push(sample);
            }
        };
        let places = super::named::places_of_replies(&message);
        for (place, (sampler, answer)) in places.into_iter().zip(self.unplaced.drain(..)) {
            add(&mut self.answers.entry(place).or_insert((sampler, Vec::new())).1, answer);
        }
        add(&mut self.samples, message);
    }
}

/// Checks whether a value can travel by position, and returns it with names.
fn examine(value: &dyn Encode, sampler: Sampler) -> Option<Vec<u8>> {
    let carrier = FINDINGS.with(|findings| findings.borrow().carrier.clone());
    // What cannot be written at all is never sent.
    let Outgoing { head: named, .. } = encode_erased(&carrier, value, Mode::NAMED).ok()?;
    let read_back = read_back(&carrier, value, sampler);
    FINDINGS.with(|findings| {
        let findings = &mut *findings.borrow_mut();
        match read_back {
            Some(Ok(again)) if again == named => {}
            None => findings.needs_names = true,
            Some(Err(why)) if why.ends_with(INSTEAD) => findings.needs_names = true,
            Some(_) => findings.doubt = findings.doubt.take().or_else(|| Some(doubt(&named))),
        }
    });
    Some(named)
}

/// Writes a value by position, reads it, and returns the result with names. `None` if it cannot be written.
fn read_back(
    carrier: &Arc<dyn Carrier>,
    value: &dyn Encode,
    sampler: Sampler,
) -> Option<Result<Vec<u8>, String>> {
    let mut written = encode_erased(carrier, value, Mode::POSITIONAL).ok()?;
    let (payloads, mut again): (Payloads, _) = (std::mem::take(&mut written.payloads), Vec::new());
    let mut show = |value: &dyn Encode| {
        again = encode_erased(carrier, value, Mode::NAMED).map_or_default(|it| it.head);
    };
    let place = Place { slot: Slot::Cold("it", &mut Sampled(sampler, &mut show)), sampler: None };
    let read = Reading::Positional
        .apply(|| decode_into(place, None, carrier, carrier.node(), &written.head, payloads));
    Some(read.map(|()| again))
}

fn doubt(named: &[u8]) -> String {
    let value = super::named::variants(named);
    format!(
        "a value{value} is not read as it was written by position: put variants with `#[serde(skip)]` \
         last, and skip fields in both directions or in none"
    )
}

/// Lets a sampler take the place of a value that is decoded.
pub(super) struct Sampled<'a>(pub(super) Sampler, pub(super) &'a mut dyn FnMut(&dyn Encode));

impl Decode for Sampled<'_> {
    fn decode_from(&mut self, source: &mut dyn Source<'_>) -> Result<(), Error> {
        self.0(source, self.1)
    }
}
