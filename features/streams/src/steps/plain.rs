//! The steps that treat each event by itself: decoding, `map`, `filter`, `flat_map` and `branch`.

use std::marker::PhantomData;

use mobula_actors::Wire;

use super::scope::text_if_unrecorded;
use super::{Scope, Step};
use crate::batch::{Batch, Event, Events, Place, Stamp, typed, typed_mut};
use crate::error::{Work, catch_panic};

/// Returns a step that replaces or drops each event. An error or a panic of `function` sets it aside.
pub(crate) fn each<T: Wire, U: Wire>(
    what: &'static str,
    function: impl Fn(&mut Stamp, T, &mut Scope) -> Result<Option<U>, String> + Send + Sync + 'static,
) -> Box<dyn Step> {
    Box::new(Each { what, function, types: PhantomData })
}

/// Returns a step that replaces each list by its items. `number` counts the steps of this kind before it.
pub(crate) fn flatten<T: Wire>(number: usize) -> Box<dyn Step> {
    Box::new(Flatten::<T>(number as u64, PhantomData))
}

/// Returns a step that takes copies of its events through other steps.
pub(crate) fn branch<T: Wire + Clone>(steps: Vec<Box<dyn Step>>) -> Box<dyn Step> {
    Box::new(Branch::<T>(steps, PhantomData))
}

struct Each<T, U, F> {
    what: &'static str,
    function: F,
    types: PhantomData<fn(T) -> U>,
}

struct Flatten<T>(u64, PhantomData<fn(T)>);

struct Branch<T>(Vec<Box<dyn Step>>, PhantomData<fn(T)>);

impl<T: Wire, U: Wire, F> Step for Each<T, U, F>
where
    F: Fn(&mut Stamp, T, &mut Scope) -> Result<Option<U>, String> + Send + Sync,
{
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        let (events, watch) = (typed::<T>(batch), scope.watch.clone());
        let place = if self.what == "decoding" { Place::Decoder } else { Place::Step };
        let (_watched, mut results) =
            (watch.begin(self.what, place), Events::with_capacity(events.len()));
        for event in events {
            if scope.skips(&event, place) {
                continue;
            }
            watch.enter(&event.stamp);
            let (text, Event { mut stamp, value }) = (text_if_unrecorded(&event), event);
            match catch_panic(|| (self.function)(&mut stamp, value, scope)) {
                Ok(Ok(Some(value))) => results.push_back(Event { stamp, value }),
                Ok(Ok(None)) => {}
                Ok(Err(reason)) => scope.set_aside(&stamp, text, reason),
                Err(panic) => scope.set_aside(&stamp, text, format!("{} {panic}", self.what)),
            }
        }
        Box::pin(std::future::ready(Ok(Box::new(results) as Batch)))
    }
}

impl<T: Wire> Step for Flatten<T> {
    fn run<'a>(&'a self, batch: Batch, _: &'a mut Scope) -> Work<'a, Batch> {
        let items = typed::<Vec<T>>(batch).into_iter().flat_map(|Event { stamp, value }| {
            let item = move |(index, value)| Event { stamp: stamp.output(index, self.0), value };
            value.into_iter().enumerate().map(item)
        });
        Box::pin(std::future::ready(Ok(Box::new(items.collect::<Events<T>>()) as Batch)))
    }
}

impl<T: Wire + Clone> Step for Branch<T> {
    fn run<'a>(&'a self, mut batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(async {
            let mut copies: Batch = Box::new(typed_mut::<T>(&mut batch).clone());
            for step in &self.0 {
                scope.begin_step(Some(&copies));
                copies = step.run(copies, scope).await?;
            }
            Ok(batch)
        })
    }
}
