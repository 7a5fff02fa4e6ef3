//! Splits a list of topics or groups into requests, because a long one does not fit into one frame.

/// The number of entries per request: about 5 MB of groups.
const REQUEST_ENTRIES: usize = 10_000;

/// The entries of each request. An empty list has one request too, so that the broker still checks it.
pub(super) fn requests<T: Clone>(entries: &[T]) -> Vec<Vec<T>> {
    if entries.is_empty() { vec![Vec::new()] } else { entries.chunks(REQUEST_ENTRIES).map(<[T]>::to_vec).collect() }
}
