//! Futures that are not actors, such as the start of a child, on the workers of the actors.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;

use async_task::{Builder, Task};

use super::{Scheduler, schedule};
use crate::carrier::BoxFuture;

/// A future that runs between the actors. It is aborted when this is dropped.
#[derive(Debug)]
pub struct TaskHandle(Option<Task<(), Arc<Scheduler>>>);

impl TaskHandle {
    /// Aborts the future: a worker drops it instead of polling it again.
    pub fn abort(&mut self) {
        self.0 = None;
    }
}

impl Scheduler {
    /// Polls `work` on the workers, after the current turn. When it is woken, it is queued like an
    /// actor that yields: waking another worker would take longer than its short steps.
    pub(crate) fn enqueue(self: &Arc<Self>, work: BoxFuture<'static, ()>) -> TaskHandle {
        let mut guarded = PanicGuard(Some(work));
        let work = async move {
            if let Some(work) = &mut guarded.0 {
                work.await;
            }
        };
        let builder = Builder::new().metadata(self.clone());
        let (ready, task) = builder.spawn(|_| work, |ready| schedule(ready, true));
        schedule(ready, false);
        TaskHandle(Some(task))
    }
}

/// Lets what is ready on this worker run first. Tokio's `yield_now` would also ask the kernel for events.
pub async fn yield_turn() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A task aborts the process if its future panics while it is dropped, so that panic is caught.
struct PanicGuard(Option<BoxFuture<'static, ()>>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if catch_unwind(AssertUnwindSafe(|| drop(self.0.take()))).is_err() {
            tracing::warn!("a task panicked while it was dropped");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;
    use tokio::sync::oneshot;

    use crate::engine::Engine;

    struct PanicsOnDrop;

    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("a test");
        }
    }

    #[tokio::test]
    async fn an_aborted_task_is_dropped_without_a_poll_even_if_that_panics() {
        let engine = Engine::new(1, Handle::current());
        let ((sender, polled), state) = (oneshot::channel(), PanicsOnDrop);
        let mut task = engine.spawn_task(Box::pin(async move {
            sender.send(()).unwrap();
            drop(state);
        }));
        task.abort();
        assert!(polled.await.is_err());
    }
}
