//! An in-memory replacement for a socket, for a client and server in one process: a bounded byte queue in each
//! direction.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// The usual capacity of one direction, equal to what a server reads per turn.
const USUAL_BYTES: usize = 256 << 10;
/// A server that limits its sockets' buffers gives a pipe this part of one. Unlike those, it is in the process's heap.
const SOCKET_DIVISOR: usize = 4;
/// A larger queue is freed when it is idle. A proxy has a pipe for each of its clients.
const RETAINED_BYTES_MAX: usize = 16 << 10;

/// One end of a pipe. Dropping it closes both directions.
pub(crate) struct Pipe {
    incoming: Arc<Mutex<Direction>>,
    outgoing: Arc<Mutex<Direction>>,
    bytes_max: usize,
}

#[derive(Default)]
struct Direction {
    bytes: VecDeque<u8>,
    is_closed: bool,
    /// The reader while the queue is empty, or the writer while it is full.
    waiting: Option<Waker>,
}

impl Pipe {
    pub(crate) fn pair(socket_buffer_bytes: Option<usize>) -> (Pipe, Pipe) {
        let bytes_max = socket_buffer_bytes.map_or(USUAL_BYTES, |bytes| bytes.div_ceil(SOCKET_DIVISOR));
        let one = Pipe { incoming: Arc::default(), outgoing: Arc::default(), bytes_max };
        let other = Pipe { incoming: one.outgoing.clone(), outgoing: one.incoming.clone(), bytes_max };
        (one, other)
    }

    /// Reads into `buffer`. 0 bytes means end of stream.
    #[inline(never)]
    pub(crate) fn poll_read(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut direction = self.incoming.lock();
        if direction.bytes.is_empty() && !direction.is_closed {
            direction.waiting = Some(context.waker().clone());
            return Poll::Pending;
        }
        let (count, writer) = (direction.bytes.read(buffer), direction.waiting.take());
        if direction.bytes.is_empty() && writer.is_none() && direction.bytes.capacity() > RETAINED_BYTES_MAX {
            direction.bytes = VecDeque::new();
        }
        drop(direction);
        wake(writer);
        Poll::Ready(count)
    }

    /// Writes as much as fits, like a non-blocking socket.
    #[inline(never)]
    pub(crate) fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut direction = self.outgoing.lock();
        let before = direction.bytes.len();
        if direction.is_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if before == self.bytes_max {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        for slice in slices {
            let free = self.bytes_max - direction.bytes.len();
            direction.bytes.extend(&slice[..slice.len().min(free)]);
        }
        let (count, reader) = (direction.bytes.len() - before, direction.waiting.take());
        drop(direction);
        wake(reader);
        Ok(count)
    }

    /// Waits until a write would not block.
    pub(crate) fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut direction = self.outgoing.lock();
        if direction.bytes.len() < self.bytes_max || direction.is_closed {
            return Poll::Ready(Ok(()));
        }
        direction.waiting = Some(context.waker().clone());
        Poll::Pending
    }

    /// Shuts down the write direction. The other end can still send.
    pub(crate) fn finish(&self) {
        close(&self.outgoing);
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        close(&self.outgoing);
        close(&self.incoming);
    }
}

fn close(direction: &Mutex<Direction>) {
    let mut direction = direction.lock();
    direction.is_closed = true;
    let waiting = direction.waiting.take();
    drop(direction);
    wake(waiting);
}

fn wake(waiting: Option<Waker>) {
    if let Some(waker) = waiting {
        waker.wake();
    }
}
