//! How the store wakes a thread of its owner.

use std::sync::OnceLock;

/// A callback that the owner may register after the store has opened.
#[derive(Default)]
pub(crate) struct WakeHook(OnceLock<Box<dyn Fn() + Send + Sync>>);

impl WakeHook {
    /// Only the first call has an effect.
    pub(crate) fn register(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(wake));
    }

    /// Does nothing until a callback is registered.
    pub(crate) fn call(&self) {
        if let Some(wake) = self.0.get() {
            wake();
        }
    }
}
