//! A lower bound for a gRPC proxy's cost per message: a server on the `h2` crate that reads each call and sends a prepared
//! response. It has one thread and no task per call, decodes no protobuf and stores nothing. A receive returns 32 messages.
//! `cargo run --release --example grpc_floor -- 127.0.0.1:8081 [HPACK_TABLE_BYTES]`

use std::cell::RefCell;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use tokio::io::AsyncWrite;
use tokio::net::{TcpListener, TcpStream};

const BATCH: usize = 32;
const WINDOW_BYTES: u32 = 1 << 20;

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let addr = args.next().unwrap_or_else(|| "127.0.0.1:8081".into());
    let mut builder = Builder::new();
    builder.initial_connection_window_size(WINDOW_BYTES);
    if let Some(table_bytes) = args.next() {
        builder.header_table_size(table_bytes.parse()?);
    }
    let bodies = Rc::new(Bodies::new());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let listener = TcpListener::bind(&addr).await?;
        println!("listening on {addr}, process {}", std::process::id());
        loop {
            let (stream, _) = listener.accept().await?;
            // An error means that the client disconnected, which needs no report.
            tokio::task::spawn_local(serve(stream, builder.clone(), bodies.clone()));
        }
    })
}

async fn serve(mut stream: TcpStream, builder: Builder, bodies: Rc<Bodies>) -> Result<(), Box<dyn Error>> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.split();
    let output = Output::default();
    let mut connection = builder.handshake(tokio::io::join(reader, output.clone())).await?;
    let mut calls = Vec::new();
    std::future::poll_fn(|context| {
        // Each poll runs the whole connection, so a call gets only two: one reads it and one flushes its response. The first
        // has no waker, because queueing a response would wake this task again.
        let mut accepted = connection.poll_accept(&mut Context::from_waker(Waker::noop()));
        loop {
            if let Poll::Ready(call) = accepted {
                let (request, respond) = call.ok_or("closed")??;
                let body = bodies.for_path(request.uri().path());
                calls.push(Call { request: request.into_body(), respond, body });
            }
            calls.retain_mut(|call| call.poll(context).is_pending());
            accepted = connection.poll_accept(context);
            if accepted.is_pending() {
                break;
            }
        }
        let mut output = output.0.borrow_mut();
        while !output.is_empty() {
            let count = ready!(Pin::new(&mut writer).poll_write(context, &output))?;
            output.drain(..count);
        }
        Poll::Pending
    })
    .await
}

struct Call {
    request: RecvStream,
    respond: SendResponse<Bytes>,
    body: Bytes,
}

impl Call {
    /// Responds when the request's data has arrived. That also ends a telemetry stream, after its settings.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        // Dropping the stream returns its capacity to the connection.
        ready!(self.request.poll_data(context)).transpose()?;
        let mut response = Response::new(());
        response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
        let mut trailers = HeaderMap::new();
        trailers.insert(const { HeaderName::from_static("grpc-status") }, const { HeaderValue::from_static("0") });
        let mut stream = self.respond.send_response(response, false)?;
        stream.send_data(std::mem::take(&mut self.body), false)?;
        Poll::Ready(stream.send_trailers(trailers))
    }
}

/// Collects what `h2` flushes, so that the acknowledgement of a ping and the next response share one system call.
#[derive(Clone, Default)]
struct Output(Rc<RefCell<Vec<u8>>>);

impl AsyncWrite for Output {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The response bodies, with the field numbers of RocketMQ's `messaging.proto`.
struct Bodies {
    status: Bytes,
    messages: Bytes,
}

impl Bodies {
    fn new() -> Bodies {
        // `Status { code: 20000 }` is the first field of every response.
        let status = framed(&field(1, &[0x08, 0xa0, 0x9c, 0x01]));
        let (message_id, receipt_handle) = (field(3, &[b'0'; 34]), field(12, &[b'0'; 60]));
        let message = [field(3, &[message_id, receipt_handle].concat()), field(4, &[0; 1024])].concat();
        let messages = [status.clone(), framed(&field(2, &message)).repeat(BATCH)].concat();
        Bodies { status: status.into(), messages: messages.into() }
    }

    fn for_path(&self, path: &str) -> Bytes {
        if path.ends_with("/ReceiveMessage") { self.messages.clone() } else { self.status.clone() }
    }
}

/// A length-delimited protobuf field of less than 16 KiB.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    match value.len() {
        length @ ..0x80 => [&[number << 3 | 2, length as u8], value].concat(),
        length => [&[number << 3 | 2, length as u8 | 0x80, (length >> 7) as u8], value].concat(),
    }
}

/// An uncompressed gRPC message.
fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}
