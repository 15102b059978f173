//! The actor that holds the demand of one bundle.

use mobula_actors::demand::Demand;
use mobula_actors::{Actor, Context, Fault, Kind, protocol};
use mobula_decisions::placement::BUNDLE_KIND;
use serde::{Deserialize, Serialize};

pub(crate) struct Bundle;

/// A bundle needs no messages.
#[derive(Serialize, Deserialize)]
pub(crate) struct BundleMsg;
protocol!(BundleMsg = "mobula.bundle/1", cold);

impl Kind for Bundle {
    const NAME: &'static str = BUNDLE_KIND;
}

impl Actor for Bundle {
    type Args = ();
    type Msg = BundleMsg;
    const IS_BOXED: bool = true;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, _: BundleMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

/// What a bundle with this demand holds. [`Demand::gpu_share`] takes one byte of each GPU, so a bundle
/// gets at least one for each thousandth into which members can divide it.
pub(super) fn held_by(bundle: &Demand) -> Demand {
    let least = bundle.gpu_milli.min(1_000).into();
    bundle.clone().vram(bundle.vram_bytes.max(least))
}
