//! Finds and caches archived messages for the store.
