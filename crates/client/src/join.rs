//! Runs the requests of one operation concurrently.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

/// Like [`futures_util::future::join_all`], whose machinery is compiled again for each type of future and in each crate
/// that awaits it. Here all calls share one copy, for two allocations per future.
pub(crate) fn join_all<'a, F>(futures: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send> + Send + 'a,
{
    join_boxed(futures.into_iter().map(FutureExt::boxed).collect()).boxed()
}

async fn join_boxed<T: Send>(futures: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let mut outputs: Vec<_> = futures.iter().map(|_| None).collect();
    let mut storing = Vec::with_capacity(futures.len());
    for (future, output) in futures.into_iter().zip(&mut outputs) {
        storing.push(future.map(|value| *output = Some(value)).boxed());
    }
    run_all(storing).await;
    outputs.into_iter().flatten().collect()
}

#[inline(never)]
fn run_all(futures: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, ()> {
    futures_util::future::join_all(futures).map(drop).boxed()
}
