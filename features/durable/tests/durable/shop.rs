//! The workflows of the tests. The fixtures contain histories of `Order`.

use std::time::Duration;

use mobula_actors::Fault;
use mobula_durable::{Durable, Flow, Workflow};

/// Declares a workflow from a number to a number.
macro_rules! workflow {
    ($name:ident = $kind:literal, |$flow:ident, $input:pat_param| $body:block) => {
        pub(crate) struct $name;

        impl mobula_durable::Workflow for $name {
            const KIND: &'static str = $kind;
            const KEEP: std::time::Duration = std::time::Duration::MAX;
            type Input = u64;
            type Output = u64;

            async fn run($flow: &mut mobula_durable::Flow, $input: u64) -> Result<u64, mobula_actors::Fault> $body
        }
    };
}
pub(crate) use workflow;

workflow!(Double = "test.double/1", |flow, n| {
    let doubled = flow.reserve("tokens", 10).step("double", |run| async move {
        run.spent("tokens", 4);
        Ok(2 * n)
    });
    Ok(doubled.await?)
});

workflow!(Order = "test.order/1", |flow, n| {
    flow.now().await;
    let price = flow.step("price", |run| async move {
        if run.attempt() == 1 { Err(Fault::new("overloaded")) } else { Ok(n) }
    });
    let price = price.await?;
    let total = flow.reserve("tokens", 30).child::<Double>(price).await?;
    flow.sleep(Duration::from_millis(1)).await?;
    let tip: Option<u64> = flow.signal("tip", Duration::MAX).await?;
    Ok(flow.once().step("pay", |_| async move { Ok(total + tip.unwrap_or(0)) }).await?)
});

// Its first attempt never returns.
workflow!(Payment = "test.payment/1", |flow, n| {
    let paid = flow.once().timeout(Duration::from_millis(10)).step("pay", |run| async move {
        if run.attempt() == 1 { std::future::pending().await } else { Ok(n) }
    });
    Ok(paid.await?)
});

/// Is deleted as soon as it has ended.
pub(crate) struct Brief;

impl Workflow for Brief {
    const KIND: &'static str = "test.brief/1";
    const KEEP: Duration = Duration::ZERO;
    type Input = ();
    type Output = ();

    async fn run(_: &mut Flow, (): ()) -> Result<(), Fault> {
        Ok(())
    }
}

pub(crate) fn shop(durable: Durable) -> Durable {
    durable.workflow::<Order>().workflow::<Double>().workflow::<Payment>().workflow::<Brief>()
}
