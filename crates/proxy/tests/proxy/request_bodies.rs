//! Requests whose body never finishes arriving, and compressed requests.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame};
use raptormq_grpc::messaging_service_server::SERVICE_NAME;
use raptormq_testkit::TIMEOUT;
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::support::*;

struct Stalled(Option<Bytes>);

impl Body for Stalled {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.take().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
    }
}

/// Sends `sent` bytes of a message on a new connection, and waits for the error. Returns `None` if the connection
/// fails.
async fn stall(fixture: &Fixture, method: &str, announced: u32, sent: usize) -> Option<Code> {
    let bytes = [&[0][..], &announced.to_be_bytes(), &vec![0; sent]].concat();
    let body = tonic::body::Body::new(Stalled(Some(bytes.into())));
    let request =
        http::Request::post(format!("/{SERVICE_NAME}/{method}")).header("x-mq-client-id", "c").body(body).unwrap();
    let mut channel =
        Endpoint::from_shared(format!("http://{}", fixture.proxy.grpc_address().unwrap())).unwrap().connect_lazy();
    poll_fn(|context| channel.poll_ready(context)).await.ok()?;
    let response = timeout(TIMEOUT, channel.call(request)).await.unwrap().ok()?;
    Some(Status::from_header_map(response.headers())?.code())
}

#[tokio::test]
async fn only_a_send_may_be_large_and_no_request_may_stall() {
    let fixture = Fixture::with(Mode::Local, &[], &[("grpcClientIdleTimeMills", "300")]).await;
    for (method, announced, expected) in [
        ("Heartbeat", 5 << 20, Code::ResourceExhausted),
        ("SendMessage", 5 << 20, Code::DeadlineExceeded),
        ("SendMessage", 0, Code::DeadlineExceeded),
    ] {
        // If the machine stalls, the connection is closed as idle instead.
        until("the error", async || stall(&fixture, method, announced, 0).await == Some(expected)).await;
    }
}

#[tokio::test]
async fn a_compressed_request_is_accepted_within_the_limit_of_its_call() {
    let fixture = Fixture::start().await;
    let client = fixture.client("c");
    let mut stub = client.stub().send_compressed(tonic::codec::CompressionEncoding::Gzip);
    let request = raptormq_grpc::SendMessageRequest { messages: vec![plain("T", "packed")] };
    assert_eq!(code(stub.send_message(client.request(request)).await.unwrap().into_inner().status), 20000);
    assert_eq!(fixture.broker.pull("T", 0, 0).await.texts(), ["packed"]);
    let request =
        raptormq_grpc::HeartbeatRequest { group: raptormq_grpc::resource("G".repeat(5 << 20)), client_type: 0 };
    assert_eq!(stub.heartbeat(client.request(request)).await.unwrap_err().code(), Code::ResourceExhausted);
}
