//! A stream of two stages whose results show any change of order, and the same as a plain loop.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use mobula_actors::Fault;
use mobula_streams::{Millis, Source, Stream, StreamActor, StreamContext};
use serde::{Deserialize, Serialize};

const DISORDER: Millis = 50;
const STATEMENT_AFTER: Millis = 300;
const SHOP_KEPT: Millis = 120;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Payment {
    time: Millis,
    card: u32,
    shop: u32,
    cents: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Card(Option<u64>);

impl StreamActor for Card {
    const KIND: &'static str = "card";
    type In = Payment;
    type Out = Payment;

    fn handle(&mut self, payment: Payment, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if self.0.is_none() {
            ctx.wake_at(ctx.time() + STATEMENT_AFTER);
        }
        let cents = mix(self.0.unwrap_or(0), payment.cents);
        ctx.emit(Payment { cents, ..payment });
        if payment.cents == 0 {
            return Err(Fault::new("it is free"));
        }
        self.0 = Some(cents);
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.emit(Payment { time: 0, card: ctx.key().parse()?, shop: 0, cents: self.0.unwrap() });
        ctx.forget();
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Shop(u64);

impl StreamActor for Shop {
    const KIND: &'static str = "shop";
    const KEEP: Option<Millis> = Some(SHOP_KEPT);
    type In = Payment;
    type Out = Payment;

    fn handle(&mut self, payment: Payment, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.0 = mix(self.0, payment.cents);
        ctx.emit(Payment { time: ctx.time(), cents: self.0, ..payment });
        Ok(())
    }
}

pub(crate) fn bank(payments: Source<Payment>) -> Stream<Payment> {
    let payments = payments.time(|it| it.time).disorder(Duration::from_millis(DISORDER as u64));
    let cards = payments.idle_after(Duration::MAX).by::<Card>(|it| it.card.to_string());
    cards.by::<Shop>(|it| it.shop.to_string()).bad_rows_max(0.1)
}

/// Returns the records of a partition: shuffled, with equal times, and some late, bad or refused.
pub(crate) fn records(seed: u64, count: usize) -> Vec<String> {
    let mut random = fastrand::Rng::with_seed(seed);
    let record = |number| {
        let delay = if random.u8(..50) == 0 {
            random.i64(0..STATEMENT_AFTER)
        } else {
            random.i64(0..DISORDER)
        };
        let payment = Payment {
            time: number as Millis - delay,
            card: random.u32(..200),
            shop: random.u32(..90),
            cents: random.u64(..100),
        };
        if random.u8(..100) == 0 {
            "{\"time\":".into()
        } else {
            serde_json::to_string(&payment).unwrap()
        }
    };
    (0..count).map(record).collect()
}

#[derive(Default)]
pub(crate) struct Expected {
    pub(crate) results: Vec<Payment>,
    pub(crate) late: u64,
    pub(crate) bad: u64,
    cards: HashMap<u32, u64>,
    shops: HashMap<u32, (Millis, u64)>,
    statements: BTreeSet<(Millis, String)>,
}

impl Expected {
    pub(crate) fn of(partitions: &[Vec<String>]) -> Self {
        let mut plain = Self::default();
        let mut payments: Vec<_> =
            partitions.iter().flat_map(|records| plain.read(records)).collect();
        payments.sort_by_key(|(now, _)| *now);
        for (now, payment) in payments {
            plain.send_statements(now);
            plain.charge(now, &payment);
        }
        plain.send_statements(Millis::MAX);
        plain
    }

    #[track_caller]
    pub(crate) fn check(&self, results: &[Payment]) {
        let pairs = results.iter().zip(&self.results).enumerate();
        pairs.for_each(|(at, (got, expected))| assert_eq!(got, expected, "result {at}"));
        assert_eq!(results.len(), self.results.len());
    }

    /// Returns each payment with the time at which it is handled.
    fn read(&mut self, records: &[String]) -> Vec<(Millis, Payment)> {
        let payments: Vec<Payment> =
            records.iter().flat_map(|it| serde_json::from_str(it)).collect();
        self.bad += (records.len() - payments.len()) as u64;
        let mut watermark = Millis::MIN;
        let timed = |payment: Payment| {
            self.late += u64::from(payment.time < watermark);
            watermark = watermark.max(payment.time - DISORDER);
            (payment.time.max(watermark), payment)
        };
        payments.into_iter().map(timed).collect()
    }

    fn charge(&mut self, now: Millis, payment: &Payment) {
        if payment.cents == 0 {
            self.bad += 1;
            return;
        }
        let before = self.cards.get(&payment.card).copied();
        if before.is_none() {
            self.statements.insert((payment.time + STATEMENT_AFTER, payment.card.to_string()));
        }
        let cents = mix(before.unwrap_or(0), payment.cents);
        self.cards.insert(payment.card, cents);
        self.book(now, &Payment { cents, ..*payment });
    }

    fn send_statements(&mut self, until: Millis) {
        while self.statements.first().is_some_and(|(time, _)| *time <= until) {
            let (time, card) = self.statements.pop_first().unwrap();
            let card = card.parse().unwrap();
            let cents = self.cards.remove(&card).unwrap();
            self.book(time, &Payment { time, card, shop: 0, cents });
        }
    }

    fn book(&mut self, now: Millis, payment: &Payment) {
        let kept = self.shops.get(&payment.shop).filter(|(last, _)| now - last < SHOP_KEPT);
        let cents = mix(kept.map_or(0, |(_, cents)| *cents), payment.cents);
        self.shops.insert(payment.shop, (now, cents));
        self.results.push(Payment { cents, ..*payment });
    }
}

fn mix(sum: u64, cents: u64) -> u64 {
    (sum * 31 + cents) % 1_000_000_007
}
