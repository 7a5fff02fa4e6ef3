//! Work that must finish even if the client cancels its call.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;

/// Runs `work` as part of the caller's task, which saves two changes of thread. If the result is dropped before it is
/// ready, the work continues in a task of its own.
pub(super) fn run_to_completion<F>(work: F) -> impl Future<Output = F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    Unfinished(Some(Box::pin(work)))
}

struct Unfinished<F: Future<Output: Send> + Send + 'static>(Option<Pin<Box<F>>>);

impl<F: Future<Output: Send> + Send> Future for Unfinished<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        // Taken out, so that work that panics is not continued.
        let mut work = self.0.take().expect("a future is not polled after it has finished");
        let poll = work.as_mut().poll(context);
        self.0 = poll.is_pending().then_some(work);
        poll
    }
}

impl<F: Future<Output: Send> + Send> Drop for Unfinished<F> {
    fn drop(&mut self) {
        // There is no runtime if the call is being dropped at its shutdown.
        if let Some(work) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_continues_after_its_caller_is_gone() {
        assert_eq!(run_to_completion(async { 7 }).now_or_never(), Some(7));
        let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        assert!(run_to_completion(async { finish.send(started.await) }).now_or_never().is_none());
        start.send(7).unwrap();
        assert_eq!(finished.await, Ok(Ok(7)));
    }
}
