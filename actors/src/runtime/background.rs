//! Tasks of tokio that share their code.

use std::future::Future;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::carrier::BoxFuture;
use crate::runtime::alarm::current_cell;

tokio::task_local! {
    static BESIDE_ACTOR: ();
}

/// Starts a task whose future is boxed first.
///
/// Tokio compiles its task anew for each type of future, which is thousands of lines for each call of
/// `spawn`. All tasks that are started here have one type, at the price of one more allocation.
///
/// # Examples
/// ```
/// use mobula_actors::SpawnBoxed;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let task = tokio::runtime::Handle::current().spawn_boxed(async { println!("hello") });
/// assert!(task.await.is_ok());
/// # }
/// ```
pub trait SpawnBoxed {
    /// Like [`Handle::spawn`], for a future without a result.
    fn spawn_boxed(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()>;
}

impl SpawnBoxed for Handle {
    fn spawn_boxed(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        spawn(self, Box::pin(task))
    }
}

/// Whether the caller is an actor, or a future that runs beside one, such as a pipe. Internal: no promise of stability.
#[must_use]
pub fn is_in_actor() -> bool {
    current_cell().is_some() || BESIDE_ACTOR.try_with(|()| ()).is_ok()
}

/// Starts a task that counts as a part of an actor.
#[inline(never)]
pub(crate) fn spawn_beside_actor(runtime: &Handle, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    runtime.spawn(BESIDE_ACTOR.scope((), task))
}

#[inline(never)]
fn spawn(runtime: &Handle, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    runtime.spawn(task)
}
