//! The GPUs of the host, as each library lists them, and those that this process sees.
//!
//! The driver begins with the fastest, NVML with the one that it found first, and slots have an order of
//! their own: who takes one for another is found out.

use std::env::var;
use std::ffi::CString;
use std::sync::LazyLock;

use crate::card::CARDS;

/// Names another host than the usual one, which has two GPUs: `mixed`, or `broken` for a driver that does not start.
const HOST: &str = "EMULATED_HOST";

/// What the driver can run: CUDA 12.0, which reads PTX up to 8.0.
pub const CUDA_VERSION: i32 = 12_000;
pub const PTX_VERSION: [u32; 2] = [8, 0];
/// The generation of each card.
pub const CAPABILITIES: [u32; CARDS] = [80, 70];

pub struct Gpu {
    pub slot: u32,
    pub capability: u32,
    pub kind: Kind,
}

/// Cards go by the driver's numbers, the fastest first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Whole(usize),
    /// In MIG mode: each card is an instance.
    Divided([usize; 2]),
    /// Older than what the libraries support.
    Old,
    /// Nobody may ask it anything.
    Forbidden,
}

static USUAL: [Gpu; 2] = [
    Gpu { slot: 2, capability: CAPABILITIES[0], kind: Kind::Whole(0) },
    Gpu { slot: 1, capability: CAPABILITIES[1], kind: Kind::Whole(1) },
];
static MIXED: [Gpu; 3] = [
    Gpu { slot: 3, capability: 80, kind: Kind::Forbidden },
    Gpu { slot: 2, capability: CAPABILITIES[0], kind: Kind::Divided([0, 1]) },
    Gpu { slot: 1, capability: 61, kind: Kind::Old },
];

pub fn is_broken() -> bool {
    var(HOST).is_ok_and(|host| host == "broken")
}

/// In the order of NVML.
pub fn gpus() -> &'static [Gpu] {
    if var(HOST).is_ok_and(|host| host == "mixed") { &MIXED } else { &USUAL }
}

/// The cards that the driver shows, by its numbers.
pub static VISIBLE: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let mut all: Vec<&Gpu> = gpus().iter().collect();
    if var("CUDA_DEVICE_ORDER").is_ok_and(|order| order == "PCI_BUS_ID") {
        all.sort_by_key(|gpu| gpu.slot);
    }
    let cards = |gpu: &&Gpu| match gpu.kind {
        Kind::Whole(card) => vec![card],
        Kind::Divided(cards) => cards.to_vec(),
        Kind::Old | Kind::Forbidden => vec![],
    };
    let Ok(names) = var("CUDA_VISIBLE_DEVICES") else {
        let mut all: Vec<usize> = all.iter().flat_map(cards).collect();
        // A process has one instance at most.
        all.truncate(if is_divided() { 1 } else { CARDS });
        return all;
    };
    let find = |name: &str| match name.parse::<usize>() {
        Ok(number) => all.get(number).and_then(|gpu| cards(gpu).first().copied()),
        Err(_) => (0..CARDS).find(|card| name.len() > 4 && uuid(*card).starts_with(name)),
    };
    names.split(',').map_while(find).take(if is_divided() { 1 } else { CARDS }).collect()
});

fn is_divided() -> bool {
    gpus().iter().any(|gpu| matches!(gpu.kind, Kind::Divided(_)))
}

pub fn uuid_byte(card: usize) -> u8 {
    0xA0 + card as u8
}

/// As NVML writes it.
pub fn uuid(card: usize) -> String {
    let byte = format!("{:02x}", uuid_byte(card));
    let part = |bytes| byte.repeat(bytes);
    let kind = if is_divided() { "MIG" } else { "GPU" };
    format!("{kind}-{}-{}-{}-{}-{}", part(4), part(2), part(2), part(2), part(6))
}

pub fn c_uuid(card: usize) -> CString {
    CString::new(uuid(card)).unwrap_or_default()
}
