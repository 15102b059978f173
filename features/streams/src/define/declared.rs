//! The typed methods with which programs declare windows, top lists, joins and lookups.

use std::fmt;
use std::sync::Arc;

use mobula_actors::Wire;
use mobula_node::check::Description;
use serde::{Deserialize, Serialize};

use super::{Source, Stream, compound_key};
use crate::batch::Stamp;
use crate::declared::aggregation::Aggregation;
use crate::declared::join::Join;
use crate::declared::lookup::Lookup;
use crate::declared::retractions::add_changes;
use crate::declared::shape::Shape;
use crate::declared::top::Top;
use crate::declared::windowing;
use crate::graph::Graph;
use crate::time::Millis;
use crate::windows::{Merge, Window};

/// A stream whose events have a key. It comes from [`Stream::group_by`].
#[must_use]
pub struct Grouped<T, K> {
    graph: Graph,
    kind: String,
    key: Arc<dyn Fn(&T) -> K + Send + Sync>,
}

/// A stream whose events have a key and windows. A length that is not positive, or an unknown time zone, is a
/// mistake in the definition.
#[must_use]
pub struct Windowed<T, K> {
    grouped: Grouped<T, K>,
    shape: Result<Shape, String>,
}

/// What events are grouped, joined or looked up by: text, a whole number, or a tuple of up to four of those.
/// `()` puts all events into one group.
pub trait Key: Wire {
    /// Returns the key as it is spelled in a read. It must not have more than 255 bytes.
    fn text(&self) -> String;
}

/// A result in a top list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranked<T> {
    /// Its place, from 1 on.
    pub rank: usize,
    /// The result.
    pub value: T,
}

/// What [`Stream::changes`] makes of a result or of its retraction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change<T> {
    /// Whether this takes an earlier result with the same value back.
    pub retracted: bool,
    /// The result.
    pub value: T,
}

impl<T: Wire> Stream<T> {
    /// Gives each event a key, for [windows](Grouped::tumbling) or a [top list](Grouped::top). The state is stored
    /// under `kind`, which no other stage of the stream has.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::{MINUTE, Source, Stats};
    ///
    /// let sales = Source::<(i64, String, f64)>::json_lines("sales/").time(|sale| sale.0);
    /// let best_shops = sales
    ///     .group_by("shop", |sale| sale.1.clone())
    ///     .tumbling(5 * MINUTE)
    ///     .aggregate(|sale| Stats::from(sale.2), |shop, it| (shop.clone(), it.start, it.value.sum))
    ///     .group_by("best", |_| ())
    ///     .top(3, |total| total.2);
    /// ```
    pub fn group_by<K: Key>(
        self,
        kind: &str,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
    ) -> Grouped<T, K> {
        Grouped { graph: self.graph, kind: kind.to_owned(), key: Arc::new(key) }
    }

    /// Pairs each event with each of another stream that has the same key, and whose time is at most `within` away.
    /// A pair has the later of the two times, and an event without a partner has no result.
    ///
    /// The other stream may have `map`, `filter` and the like, but no stage, sink or setting. The stream is stuck if a
    /// deploy moves a source to another side, or if a frequent key has more pairs at once than fit into
    /// [`memory`](Self::memory).
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::{MINUTE, Source};
    ///
    /// let impressions = Source::<(i64, u64, String)>::json_lines("impressions/").time(|it| it.0);
    /// let clicks = Source::<(i64, u64)>::json_lines("clicks/").time(|it| it.0);
    /// let clicked_items =
    ///     impressions.join("clicked", clicks, (|it| it.1, |it| it.1), 10 * MINUTE, |shown, _| shown.2.clone());
    /// ```
    pub fn join<R: Wire, K: Key, U: Wire>(
        mut self,
        kind: &str,
        other: impl Into<Stream<R>>,
        (key, other_key): (fn(&T) -> K, fn(&R) -> K),
        within: Millis,
        combine: impl Fn(&T, &R) -> U + Send + Sync + 'static,
    ) -> Stream<U> {
        let join = Join {
            left_key: Arc::new(move |event| key(event).text()),
            right_key: Arc::new(move |event| other_key(event).text()),
            within,
            combine: Box::new(move |left, right, _| Ok(combine(left, right))),
        };
        join.add_to(&mut self.graph, other.into().graph, kind, "a join");
        Stream::of(self.graph)
    }

    /// Passes each event to `combine` with the row of a table that has its key, if there is one.
    ///
    /// The table is a file, or comes from [PostgreSQL](Source::postgres). Each node holds it in memory, and reloads
    /// it when it changes. An event gets the row that is current when it is handled, whatever its own time is.
    /// A warning counts the events that find no row.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::Source;
    ///
    /// let categories = Source::<(u64, String)>::json_lines("items.jsonl");
    /// let viewed_categories = Source::<u64>::json_lines("views/")
    ///     .lookup(categories, (|item| *item, |row| row.0), |_, row| row.map(|it| it.1.clone()));
    /// ```
    pub fn lookup<R: Wire + Sync, K: Key, U: Wire>(
        mut self,
        table: Source<R>,
        (key, row_key): (fn(&T) -> K, fn(&R) -> K),
        combine: impl Fn(T, Option<&R>) -> U + Send + Sync + 'static,
    ) -> Stream<U> {
        let lookup = Lookup {
            event_key: Box::new(move |event| Ok(vec![key(event).text()])),
            row_key: Box::new(move |row| Ok(vec![row_key(row).text()])),
            columns_of: None,
            combine: Box::new(move |event, row, _, _| Ok(combine(event, row))),
        };
        lookup.add_to(&mut self.graph, table.into_table());
        Stream::of(self.graph)
    }

    /// Makes ordinary events of the results of declared stages and of their retractions. Any sink or actor can
    /// take these events, so the stages before this revise their results for late events.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::{Count, MINUTE, Sink, Source};
    ///
    /// let views = Source::<(i64, String)>::json_lines("views/").time(|view| view.0);
    /// let minutes = views.group_by("page", |view| view.1.clone()).tumbling(MINUTE);
    /// let counts = minutes.aggregate(|_| Count(1), |page, it| (page.clone(), it.start, it.value.0));
    /// let logged = counts.changes().write(Sink::json_lines("changes/"));
    /// ```
    pub fn changes(mut self) -> Stream<Change<T>> {
        add_changes(&mut self.graph, |value: T, retracted| Ok(Change { retracted, value }));
        Stream::of(self.graph)
    }
}

impl<T: Wire> Source<T> {
    /// See [`Stream::group_by`].
    pub fn group_by<K: Key>(
        self,
        kind: &str,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
    ) -> Grouped<T, K> {
        Stream::from(self).group_by(kind, key)
    }

    /// See [`Stream::join`].
    pub fn join<R: Wire, K: Key, U: Wire>(
        self,
        kind: &str,
        other: impl Into<Stream<R>>,
        keys: (fn(&T) -> K, fn(&R) -> K),
        within: Millis,
        combine: impl Fn(&T, &R) -> U + Send + Sync + 'static,
    ) -> Stream<U> {
        Stream::from(self).join(kind, other, keys, within, combine)
    }

    /// See [`Stream::lookup`].
    pub fn lookup<R: Wire + Sync, K: Key, U: Wire>(
        self,
        table: Source<R>,
        keys: (fn(&T) -> K, fn(&R) -> K),
        combine: impl Fn(T, Option<&R>) -> U + Send + Sync + 'static,
    ) -> Stream<U> {
        Stream::from(self).lookup(table, keys, combine)
    }
}

impl<T: Wire, K: Key> Grouped<T, K> {
    /// Divides the events into consecutive windows of one length, counted from 1970 in UTC.
    pub fn tumbling(self, length: Millis) -> Windowed<T, K> {
        self.hopping(length, length)
    }

    /// Puts each event into all windows of this length that begin at a multiple of `every` and contain it.
    pub fn hopping(self, length: Millis, every: Millis) -> Windowed<T, K> {
        Windowed { grouped: self, shape: Shape::hopping(length, every) }
    }

    /// Divides the events at each midnight of a time zone, such as `America/New_York`.
    pub fn days(self, zone: &str) -> Windowed<T, K> {
        Windowed { grouped: self, shape: Shape::days(zone) }
    }

    /// Begins a window with an event, and ends it when there has been none for `gap`.
    pub fn sessions(self, gap: Millis) -> Windowed<T, K> {
        Windowed { grouped: self, shape: Shape::sessions(gap) }
    }

    /// Keeps the results with the highest scores among those of each key and window. Results with equal scores are in
    /// the order of their JSON. It is a mistake unless the stage before it has windows other than sessions.
    pub fn top<S: Wire + Clone + PartialOrd>(
        self,
        count: usize,
        score: impl Fn(&T) -> S + Send + Sync + 'static,
    ) -> Stream<Ranked<T>>
    where
        T: Clone,
    {
        let Self { mut graph, kind, key } = self;
        let top = Top {
            count,
            key_of: Arc::new(move |result| key(result).text()),
            score_of: Box::new(move |result| Ok(Some(score(result)))),
            ranked: Box::new(|rank, value| Ok(Ranked { rank, value })),
        };
        top.add_to(&mut graph, &kind, "results");
        Stream::of(graph)
    }
}

impl<T: Wire, K: Key> Windowed<T, K> {
    /// Sends one result for each window that has events, when it ends. It has the window's last millisecond as
    /// its time.
    ///
    /// `summary` describes one event, for example as [`Stats`](crate::Stats), a [`Count`](crate::Count), a set, or
    /// a tuple of those. The summaries of a window are [merged](Merge) in no particular order, and `result` gets
    /// the whole with its key. If one of the two panics, that event or window is set aside.
    pub fn aggregate<V: Merge + Wire, U: Wire>(
        self,
        summary: impl Fn(T) -> V + Send + Sync + 'static,
        result: impl Fn(&K, Window<V>) -> U + Send + Sync + 'static,
    ) -> Stream<U> {
        let Self { grouped: Grouped { mut graph, kind, key }, shape } = self;
        let aggregation = Functions { key, summary: Box::new(summary), result: Box::new(result) };
        let shape = graph.shape_or_mistake(shape);
        graph.add_stage(windowing::stage(&kind, shape, "an aggregate", aggregation));
        Stream::of(graph)
    }
}

impl<T, K> fmt::Debug for Grouped<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Grouped").field(&self.kind).finish()
    }
}

impl<T, K> fmt::Debug for Windowed<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Windowed").field(&self.grouped.kind).field(&self.shape).finish()
    }
}

macro_rules! plain_keys {
    ($($plain:ty),*) => {$(
        impl Key for $plain {
            fn text(&self) -> String {
                self.to_string()
            }
        }
    )*};
}
plain_keys!(String, i16, i32, i64, u8, u16, u32, u64, usize);

macro_rules! compound_keys {
    ($(($($part:ident $index:tt),*)),*) => {$(
        impl<$($part: Key),*> Key for ($($part,)*) {
            fn text(&self) -> String {
                compound_key([$(self.$index.text()),*])
            }
        }
    )*};
}
compound_keys!((A 0, B 1), (A 0, B 1, C 2), (A 0, B 1, C 2, D 3));

impl Key for () {
    fn text(&self) -> String {
        "all".into()
    }
}

struct Functions<T, K, V, U> {
    key: Arc<dyn Fn(&T) -> K + Send + Sync>,
    summary: Box<dyn Fn(T) -> V + Send + Sync>,
    result: Box<dyn Fn(&K, Window<V>) -> U + Send + Sync>,
}

impl<T: Wire, K: Key, V: Merge + Wire, U: Wire> Aggregation for Functions<T, K, V, U> {
    type In = T;
    type Key = K;
    type Summary = V;
    type Out = U;

    fn describe(subject: &str, program: &mut Description) {
        program.stored::<(K, V)>(subject);
    }

    fn key_text(&self, event: &T) -> String {
        (self.key)(event).text()
    }

    fn key_of(&self, event: &T) -> Result<K, String> {
        Ok((self.key)(event))
    }

    fn summary_of(&self, event: T, _: &Stamp) -> Result<V, String> {
        Ok((self.summary)(event))
    }

    fn merge(&self, summary: &mut V, other: &V) {
        summary.merge(other);
    }

    fn results(&self, key: &K, window: Window<V>) -> Result<Vec<U>, String> {
        Ok(vec![(self.result)(key, window)])
    }
}
