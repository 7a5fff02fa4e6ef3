//! The body of a response. A large page is written as the scraper reads it, so it is never in memory as a whole.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use raptormq_protocol::collections::DynSort;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::Instant;

use crate::page::Page;

/// A page with less text than this is sent in one piece, with its length.
const LARGE_PAGE_BYTES: usize = 1 << 20;
/// The text in each further piece. The thread also serves probes, which wait while a piece is written.
const PIECE_BYTES: usize = 128 << 10;
/// Space for the series that crosses the end of a piece.
const SLACK_BYTES: usize = 4 << 10;
/// Each large page holds a snapshot. At the limit, a new one ends the page that has waited longest for its reader.
const LARGE_PAGES_MAX: usize = 4;

pub(crate) struct Body {
    first: Option<Bytes>,
    rest: Option<Arc<Rest>>,
    /// Ends once the runtime has served other connections. Hyper would write the whole page to a fast reader at once.
    pause: Option<JoinHandle<()>>,
}

/// The unsent part of a large page; `None` once a newer page has displaced it.
type Rest = Mutex<Option<Encoder>>;

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Body {
        Body { first: Some(bytes), rest: None, pause: None }
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(pause) = &mut self.pause {
            ready!(Pin::new(pause).poll(context))?;
        }
        let piece = self.next_piece();
        // A task of its own stays pending however often hyper polls this body in one turn.
        self.pause = self.rest.is_some().then(|| tokio::spawn(yield_now()));
        Poll::Ready(piece.transpose().map(|piece| piece.map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest {
            Some(_) => SizeHint::default(),
            None => SizeHint::with_exact(self.first.as_ref().map_or(0, Bytes::len) as u64),
        }
    }
}

impl Body {
    fn next_piece(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let Some(rest) = self.rest.take() else { return Ok(None) };
        let mut guard = rest.lock();
        let encoder = guard.as_mut().ok_or_else(|| io::Error::other("too many large scrapes are in progress"))?;
        let piece = encoder.encode(Vec::with_capacity(PIECE_BYTES + SLACK_BYTES), PIECE_BYTES)?;
        self.rest = (!encoder.page.is_finished()).then(|| Arc::clone(&rest));
        Ok(Some(piece))
    }
}

/// The large pages that are being sent.
#[derive(Default)]
pub(crate) struct LargePages(Mutex<Vec<Weak<Rest>>>);

impl LargePages {
    /// Begins to write a page, and keeps track of it if it is large.
    pub(crate) fn body_of(&self, page: Page, is_gzip: bool) -> io::Result<Body> {
        let gzip = is_gzip.then(|| GzEncoder::new(Vec::new(), Compression::fast()));
        let mut encoder = Encoder { page, gzip, last_read: Instant::now() };
        let first = encoder.encode(Vec::new(), LARGE_PAGE_BYTES)?;
        if encoder.page.is_finished() {
            return Ok(first.into());
        }
        let mut pages = self.0.lock();
        let mut active: Vec<_> = pages.iter().filter_map(Weak::upgrade).collect();
        if active.len() == LARGE_PAGES_MAX {
            active.dyn_sort_by_key(|rest| rest.lock().as_ref().map(|encoder| encoder.last_read));
            *active.remove(0).lock() = None;
        }
        let rest = Arc::new(Mutex::new(Some(encoder)));
        *pages = active.iter().chain([&rest]).map(Arc::downgrade).collect();
        Ok(Body { first: Some(first), rest: Some(rest), pause: None })
    }
}

struct Encoder {
    page: Page,
    gzip: Option<GzEncoder<Vec<u8>>>,
    last_read: Instant,
}

impl Encoder {
    /// Encodes about `bytes` of the page's text, using the empty buffer `text`.
    fn encode(&mut self, mut text: Vec<u8>, bytes: usize) -> io::Result<Bytes> {
        self.last_read = Instant::now();
        self.page.write(&mut text, bytes);
        let Some(gzip) = &mut self.gzip else { return Ok(text.into()) };
        gzip.write_all(&text)?;
        if self.page.is_finished() {
            gzip.try_finish()?;
        }
        Ok(std::mem::take(gzip.get_mut()).into())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use hyper::body::Body as _;

    use super::*;
    use crate::{Metric, Snapshot};

    #[tokio::test]
    async fn a_large_page_lets_other_tasks_run_after_each_piece() {
        let mut snapshot = Snapshot::new([("padding".into(), "x".repeat(LARGE_PAGE_BYTES))].into(), 10);
        ["a", "b", "c"].into_iter().for_each(|name| snapshot.add(Metric::gauge(name, ""), &[], 1.0));
        let mut body = LargePages::default().body_of(Page::new(snapshot, None, &[]), false).unwrap();
        for is_last in [false, false, true] {
            poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await.unwrap().unwrap();
            let polls = [(); 2].map(|()| Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())));
            assert_eq!(polls.map(|poll| poll.is_ready()), [is_last; 2]);
        }
    }
}
