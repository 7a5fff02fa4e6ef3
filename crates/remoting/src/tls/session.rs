//! The TLS session of one connection: converts between records and plaintext.
//!
//! rustls is given only complete records. Partial records stay here, where their size is known, so that the memory a
//! peer can make us use is charged to the budget for partial frames.

use std::io::{self, BufRead as _, IoSlice, Write};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::pki_types::CertificateDer;
use rustls::{Connection, ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;

use super::{server_name, trust};
use crate::Output;

/// Bytes read from the socket at once.
const CHUNK_BYTES: usize = 16 << 10;
/// The type, version and length that precede each record.
const RECORD_HEADER_BYTES: usize = 5;
/// Maximum size of a record without its header (RFC 5246, 6.2.3; RFC 8446 allows less).
const RECORD_BYTES_MAX: usize = (16 << 10) + 2048;
/// The types of records: change_cipher_spec, alert, handshake, application_data.
const RECORD_TYPES: std::ops::RangeInclusive<u8> = 20..=23;
/// Maximum bytes that a peer may send without completing the handshake or yielding plaintext.
const NO_PROGRESS_BYTES_MAX: usize = 128 << 10;
/// Maximum bytes buffered for sending before the socket must accept some. Each peer that stops reading keeps this much.
pub(crate) const UNSENT_BYTES_MAX: usize = 64 << 10;

/// The first byte of a TLS connection: a handshake record. No valid frame starts with it, because it would be too
/// large.
pub(crate) const HANDSHAKE_BYTE: u8 = 0x16;

/// A TLS connection without its socket.
#[derive(Debug)]
pub(crate) struct Session {
    connection: Connection,
    /// Bytes received from the socket.
    received: Vec<u8>,
    /// How many of them have been passed to rustls.
    fed: usize,
    /// How many of them form complete records.
    whole: usize,
    /// Bytes passed to rustls since it last made progress.
    no_progress_bytes: usize,
    /// Whether the peer has sent close_notify.
    is_closed: bool,
    invalid_name: InvalidName,
}

/// What happens to a ClientHello with an invalid [`server_name`].
#[derive(Debug)]
enum InvalidName {
    Rejected,
    /// If it is the first record, the session starts again with this configuration.
    Tolerated(Arc<ServerConfig>),
    /// That has happened, and the client may be asked for a second ClientHello.
    Hidden,
}

/// An error for data that violates the TLS protocol.
fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

impl Session {
    pub(super) fn new(mut connection: Connection) -> Session {
        connection.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        Session {
            connection,
            received: Vec::new(),
            fed: 0,
            whole: 0,
            no_progress_bytes: 0,
            is_closed: false,
            invalid_name: InvalidName::Rejected,
        }
    }

    /// Makes a server's session accept an invalid server name, if there is a configuration for that.
    pub(super) fn tolerating(self, config: Option<Arc<ServerConfig>>) -> Session {
        Session { invalid_name: config.map_or(InvalidName::Rejected, InvalidName::Tolerated), ..self }
    }

    /// The certificates that the peer has presented.
    pub(super) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    fn explain(&self, error: rustls::Error) -> io::Error {
        if !matches!(error, rustls::Error::InvalidCertificate(_)) {
            return io::Error::new(io::ErrorKind::InvalidData, error);
        }

        let reason = trust::certificate_error(&error).unwrap_or_else(|| error.to_string());
        match self.connection {
            Connection::Client(_) => invalid(trust::with_advice(&error, reason)),
            Connection::Server(_) => invalid(reason),
        }
    }

    /// Whether the handshake is still in progress.
    pub(crate) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Bytes of memory used on behalf of the peer.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.received.capacity() + self.no_progress_bytes
    }

    /// Whether there are records that have not been written to the socket.
    pub(crate) fn has_unsent(&self) -> bool {
        self.connection.wants_write()
    }

    /// Buffers bytes that were read from the socket.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.received.extend_from_slice(bytes);
        while let Some(header) = self.received[self.whole..].get(..RECORD_HEADER_BYTES) {
            let length = usize::from(u16::from_be_bytes([header[3], header[4]]));
            if !RECORD_TYPES.contains(&header[0]) || length > RECORD_BYTES_MAX {
                return Err(invalid("the peer sent an invalid TLS record"));
            }
            if self.received.len() - self.whole < RECORD_HEADER_BYTES + length {
                break;
            }
            if header[0] == HANDSHAKE_BYTE {
                self.hide_invalid_name(length)?;
            }
            self.whole += RECORD_HEADER_BYTES + length;
        }
        Ok(())
    }

    /// Looks at the handshake record of this length that has just become complete.
    #[cold]
    fn hide_invalid_name(&mut self, length: usize) -> io::Result<()> {
        let message = &mut self.received[self.whole + RECORD_HEADER_BYTES..][..length];
        self.invalid_name = match std::mem::replace(&mut self.invalid_name, InvalidName::Rejected) {
            InvalidName::Tolerated(config) if server_name::hide_invalid(message) => {
                self.connection = ServerConnection::new(config).map_err(io::Error::other)?.into();
                self.connection.set_buffer_limit(Some(UNSENT_BYTES_MAX));
                InvalidName::Hidden
            }
            InvalidName::Hidden if server_name::hide_invalid(message) => InvalidName::Hidden,
            _ => InvalidName::Rejected,
        };
        Ok(())
    }

    /// Passes some of the complete records to rustls. Returns `false` if there are none left.
    fn feed(&mut self, stream: &TcpStream) -> io::Result<bool> {
        if self.fed == self.whole {
            self.received.drain(..self.fed);
            (self.fed, self.whole) = (0, 0);
            if self.received.is_empty() {
                self.received = Vec::new();
            }
            return Ok(false);
        }
        let was_handshaking = self.is_handshaking();
        let count = self.connection.read_tls(&mut &self.received[self.fed..self.whole])?;
        self.fed += count;
        self.no_progress_bytes += count;
        let state = match self.connection.process_new_packets() {
            Ok(state) => state,
            Err(error) => {
                // Try to send the alert to the peer.
                let _ = self.flush(stream);
                return Err(self.explain(error));
            }
        };
        if state.plaintext_bytes_to_read() > 0 || was_handshaking && !self.is_handshaking() {
            self.no_progress_bytes = 0;
        }
        if self.no_progress_bytes > NO_PROGRESS_BYTES_MAX {
            return Err(invalid("the peer sent too many TLS records without completing the handshake or sending data"));
        }
        Ok(true)
    }

    /// Reads the plaintext that is available without reading the socket.
    fn drain(&mut self, stream: &TcpStream, buffer: &mut ReadBuf<'_>) -> io::Result<()> {
        while buffer.remaining() > 0 {
            let mut reader = self.connection.reader();
            match reader.fill_buf() {
                Ok([]) => {
                    self.is_closed = true;
                    break;
                }
                Ok(plaintext) => {
                    let count = plaintext.len().min(buffer.remaining());
                    buffer.put_slice(&plaintext[..count]);
                    reader.consume(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if !self.feed(stream)? {
                        break;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Appends plaintext to `buffer`. Nothing means end of stream.
    pub(crate) fn poll_read(
        &mut self,
        stream: &mut TcpStream,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        loop {
            self.drain(stream, buffer)?;
            if buffer.remaining() == 0 || self.is_closed {
                return Poll::Ready(Ok(()));
            }
            let received = self.poll_receive(stream, context)?;
            if received != Poll::Ready(true) {
                self.flush(stream)?;
                let is_ready = buffer.filled().len() > before || received.is_ready();
                return if is_ready { Poll::Ready(Ok(())) } else { Poll::Pending };
            }
        }
    }

    /// Reads at most one chunk from the socket. Returns `false` at end of stream.
    fn poll_receive(&mut self, stream: &mut TcpStream, context: &mut Context<'_>) -> io::Result<Poll<bool>> {
        let mut chunk = [const { MaybeUninit::uninit() }; CHUNK_BYTES];
        let mut chunk = ReadBuf::uninit(&mut chunk);
        match Pin::new(stream).poll_read(context, &mut chunk) {
            Poll::Pending => Ok(Poll::Pending),
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) => {
                self.take(chunk.filled())?;
                Ok(Poll::Ready(!chunk.filled().is_empty()))
            }
        }
    }

    /// Drives the handshake to completion.
    pub(crate) fn poll_handshake(&mut self, stream: &mut TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_flush(stream, context))?;
            if !self.is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            if !self.feed(stream)? && !ready!(self.poll_receive(stream, context)?) {
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the peer closed the connection during the TLS handshake",
                )));
            }
        }
    }

    /// Sends as much of `output` as possible. Returns `true` when nothing is left.
    pub(crate) fn send(&mut self, stream: &TcpStream, output: &mut Output) -> io::Result<bool> {
        let is_taken = output.send(|slices: &[IoSlice<'_>]| {
            if !self.flush(stream)? {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.encrypt(slices)
        })?;
        Ok(self.flush(stream)? && is_taken)
    }

    /// Encrypts as many bytes as fit in the send buffer.
    pub(crate) fn encrypt(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.connection.writer().write_vectored(slices)
    }

    /// Waits until all records have been written to the socket.
    pub(crate) fn poll_flush(&mut self, stream: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.flush(stream)? {
            ready!(stream.poll_write_ready(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the buffered records. Returns `true` when none is left.
    fn flush(&mut self, stream: &TcpStream) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Wire(stream)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Sends close_notify.
    pub(crate) fn finish(&mut self, stream: &TcpStream) {
        self.connection.send_close_notify();
        // If this fails, the peer still sees the socket close.
        let _ = self.flush(stream);
    }
}

/// A non-blocking writer for a socket.
struct Wire<'s>(&'s TcpStream);

impl Write for Wire<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            // Most responses are one record, for which `send` takes a shorter path through the kernel than `writev`.
            [record] => self.0.try_write(record),
            records => self.0.try_write_vectored(records),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
