//! Tells rejected peers the reason, at a bounded cost.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::frame::{self, PREFIX_BYTES};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::Rejection;
use crate::{Accepted, Output, task};

/// How long a rejected connection stays open.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// How many rejected connections a port keeps open, and how many it accepts in each [`PERIOD`].
const CONNECTIONS_MAX: usize = 64;
const PERIOD: Duration = Duration::from_secs(1);
/// How many requests of one connection get a response, and how much of them is read.
const REQUESTS_MAX: usize = 32;
const READ_BYTES_MAX: u64 = 1 << 20;
/// Enough for the header of a message with the largest properties.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// The rejected connections of a port. They count against no other limit, so they cannot crowd out the served ones.
#[derive(Debug, Default)]
pub struct RejectedConnections {
    /// The latest tasks, oldest first. They may have ended.
    tasks: Mutex<VecDeque<(Instant, AbortHandle)>>,
}

impl RejectedConnections {
    /// Runs `explain`, which owns a connection, for a few seconds at most. During a flood it is dropped instead.
    pub fn spawn(&self, explain: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        if tasks.len() == CONNECTIONS_MAX {
            let Some((_, oldest)) = tasks.pop_front_if(|(began, _)| began.elapsed() >= PERIOD) else { return };
            oldest.abort();
        }

        let task = task::spawn(async { timeout(TIMEOUT, explain).await.unwrap_or_default() });
        tasks.push_back((Instant::now(), task.abort_handle()));
    }
}

/// Responds to the remoting requests of a connection with the rejection. The caller limits the time.
pub async fn reject_requests(connection: Accepted, rejection: Rejection) {
    let mut connection = connection.take(READ_BYTES_MAX);
    for _ in 0..REQUESTS_MAX {
        if reject_request(&mut connection, &rejection).await.is_err() && connection.limit() > 0 {
            return;
        }
    }

    // Closing with unread bytes would reset the connection, and could destroy the responses.
    std::future::pending().await
}

async fn reject_request(connection: &mut tokio::io::Take<Accepted>, rejection: &Rejection) -> io::Result<()> {
    let (bytes, body_bytes) = read_without_body(connection).await?;
    let frame = frame::split(&bytes, usize::MAX).ok().flatten().ok_or(io::ErrorKind::InvalidData)?;

    let mut output = Output::new(frame.serialization);
    {
        let mut scratch = Vec::new();
        let request = Command::decode(&bytes, &frame, &mut scratch).map_err(io::Error::other)?;
        output.respond(&request, ResponseCode::NO_PERMISSION, Some(&rejection.report()));
    }
    connection.get_mut().write_all(output.buffer()).await?;
    connection.get_mut().flush().await?;

    tokio::io::copy(&mut connection.take(body_bytes), &mut tokio::io::sink()).await.map(drop)
}

/// Reads a frame up to the end of its header. Returns it as a frame without a body, and the size of the unread body.
async fn read_without_body(connection: &mut (impl AsyncRead + Unpin)) -> io::Result<(Vec<u8>, u64)> {
    let total = connection.read_u32().await?;
    let mark = connection.read_u32().await?;
    let header_bytes = mark & 0x00ff_ffff;
    let body_bytes = total.checked_sub(4 + header_bytes).ok_or(io::ErrorKind::InvalidData)?;
    if header_bytes as usize > HEADER_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut bytes = [total - body_bytes, mark].map(u32::to_be_bytes).concat();
    bytes.resize(PREFIX_BYTES + header_bytes as usize, 0);
    connection.read_exact(&mut bytes[PREFIX_BYTES..]).await?;
    Ok((bytes, body_bytes.into()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_keeps_a_bounded_number_of_connections_for_a_bounded_time() {
        let rejected = RejectedConnections::default();
        let connection = Arc::new(());
        for _ in 0..3 {
            for _ in 0..1000 {
                let open = connection.clone();
                rejected.spawn(async move {
                    let _open = open;
                    std::future::pending().await
                });
            }
            tokio::time::sleep(PERIOD).await;
            assert_eq!(Arc::strong_count(&connection), 1 + CONNECTIONS_MAX);
        }

        tokio::time::sleep(TIMEOUT).await;
        assert_eq!(Arc::strong_count(&connection), 1);
    }
}
