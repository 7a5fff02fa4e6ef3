//! Tasks on a server's I/O threads, and the direct calls that they make.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{
    Begun, CallError, Client, ClientOptions, NoResponse, Outgoing, Request, Response, ResponseFuture, Server,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::server::empty_request;
use crate::support::*;

const ADDRESS: &str = "local";

fn request(code: i32) -> Request {
    Request::new(RequestCode(code))
}

async fn connected(server: &Server, options: ClientOptions) -> Client {
    let client = Client::in_process(server.in_process(), options, Arc::new(()));
    client.call(ADDRESS, request(NOW), LONG).await.unwrap();
    client
}

/// Runs `work` on an I/O thread, with the test's runtime entered as the proxy enters its own.
async fn on_io_thread<T: Send + 'static>(
    server: &Server,
    client: &Client,
    work: impl FnOnce(&Client) -> T + Send + 'static,
) -> T {
    let (client, runtime, (done, result)) = (client.clone(), Handle::current(), oneshot::channel());
    assert!(server.in_process().spawn(async move || {
        let _runtime = runtime.enter();
        drop(done.send(work(&client)));
    }));
    result.await.unwrap()
}

fn begin(client: &Client, request: &Request, timeout: Duration) -> Option<Begun> {
    client.try_begin(ADDRESS, &Outgoing { request, receiver: None, began: Instant::now(), timeout })
}

fn waiting(client: &Client, code: i32, timeout: Duration) -> ResponseFuture {
    let Some(Begun::Waiting(response)) = begin(client, &request(code), timeout) else { panic!("{code} must wait") };
    response
}

fn ready(begun: Option<Begun>) -> Response {
    let Some(Begun::Ready(response)) = begun else { panic!("the call must be direct") };
    response
}

#[tokio::test]
async fn tasks_are_spread_over_all_threads_but_the_spare_and_end_with_the_server() {
    let (server, _) = server(|options| (options.io_threads, options.has_spare_thread) = (2, true));
    let (door, (sender, mut names)) = (server.in_process(), tokio::sync::mpsc::unbounded_channel());
    for sender in vec![sender; 4] {
        assert!(door.spawn(async move || {
            sender.send(std::thread::current().name().unwrap().to_owned()).unwrap();
            sender.closed().await;
        }));
    }
    let mut all = Vec::new();
    while all.len() < 4 {
        all.extend(names.recv().await);
    }
    all.sort();
    assert_eq!(all, ["io-0", "io-0", "io-1", "io-1"]);
    server.shutdown().await;
    assert_eq!(names.recv().await, None);
    assert!(!door.spawn(async || ()));
}

#[tokio::test]
async fn the_spare_thread_runs_new_tasks_and_their_calls_while_all_others_are_blocked() {
    let (server, seen) = server(|options| options.has_spare_thread = true);
    let client = connected(&server, ClientOptions::default()).await;
    let mut blocked = Raw::served(&server).await;
    blocked.send(&empty_request(BLOCK, 1)).await;
    seen.gate.wait();
    tokio::time::sleep(STALL).await;
    let call = async { on_io_thread(&server, &client, |client| waiting(client, TURN, LONG)).await.await };
    let response = tokio::time::timeout(LONG, call).await;
    seen.gate.open();
    assert!(response.unwrap().is_ok_and(|response| response.is_success()));
    server.shutdown().await;
}

#[tokio::test]
async fn a_direct_call_is_handled_at_once_on_the_clients_connection_from_any_io_thread() {
    let (server, seen) = server(|options| options.io_threads = 2);
    let client = connected(&server, ClientOptions::default()).await;
    // The connection is on one thread, so the task runs on the other.
    let (echo, big, early, task) = on_io_thread(&server, &client, |client| {
        let big = request(BIG).field("bytes", "5000");
        let echo = ready(begin(client, &request(NOW).body("ping"), LONG));
        (echo, ready(begin(client, &big, LONG)), waiting(client, EARLY, LONG), waiting(client, TASK, LONG))
    })
    .await;
    assert_eq!((&echo.body[..], big.body.len()), (&b"ping"[..], 5000));
    assert_eq!(early.await.unwrap().remark, Some(seen.connections.lock()[0].id().to_string()));
    assert!(task.await.unwrap().is_success());
    assert_eq!(seen.opened.load(SeqCst), 1);
    // On any other thread, the same call uses the pipe.
    assert!(waiting(&client, NOW, LONG).await.unwrap().is_success());
    server.shutdown().await;
}

#[tokio::test]
async fn a_request_that_is_written_names_its_receiver_once() {
    let (server, _) = server(|_| {});
    let client = connected(&server, ClientOptions::default()).await;
    for (request, bytes) in [(&request(BIG), 7), (&request(BIG).field("bytes", "3"), 3)] {
        let call = Outgoing { request, receiver: Some(("bytes", "7")), began: Instant::now(), timeout: LONG };
        let Some(Begun::Waiting(response)) = client.try_begin(ADDRESS, &call) else { panic!("it must be written") };
        assert_eq!(response.await.unwrap().body.len(), bytes);
    }
}

#[tokio::test]
async fn the_threads_of_another_server_make_no_direct_calls() {
    let ((server, seen), (other, seen_by_other)) = (server(|_| {}), server(|_| {}));
    let client = connected(&server, ClientOptions::default()).await;
    on_io_thread(&other, &client, |client| waiting(client, NOW, LONG)).await.await.unwrap();
    assert_eq!((seen.requests.load(SeqCst), seen_by_other.requests.load(SeqCst)), (2, 0));
}

#[tokio::test]
async fn direct_calls_share_a_turn_up_to_its_limit_and_fail_with_it() {
    let (server, seen) = server(|options| options.turn_frames_max = 3);
    let client = connected(&server, ClientOptions::default()).await;
    let calls = on_io_thread(&server, &client, |client| [TURN; 4].map(|code| waiting(client, code, LONG))).await;
    let numbers: Vec<_> = join_all(calls).await.into_iter().map(|response| response.unwrap().remark.unwrap()).collect();
    assert_eq!(numbers, ["1", "2", "3", "1"]);
    assert_eq!(*seen.pending_counts.lock(), [3, 1]);
    let failed = on_io_thread(&server, &client, |client| waiting(client, PANIC_AT_END, LONG)).await;
    assert!(matches!(failed.await, Err(NoResponse::Lost(_))));
}

#[tokio::test]
async fn a_deferred_direct_call_is_limited_times_out_and_fails_with_its_connection() {
    let (server, seen) = server(|_| {});
    let client = connected(&server, ClientOptions { calls_max: 3, ..ClientOptions::default() }).await;
    let later = |timeout| on_io_thread(&server, &client, move |client| waiting(client, LATER, timeout));
    let (answered, lost) = (later(LONG).await, later(LONG).await);
    assert!(matches!(later(Duration::from_millis(1)).await.await, Err(NoResponse::Timeout)));
    let _third = later(LONG).await;
    assert!(on_io_thread(&server, &client, |client| begin(client, &request(NOW), LONG).is_none()).await);
    assert!(matches!(client.call(ADDRESS, request(NOW), LONG).await, Err(CallError::Busy { .. })));

    let response = Response::new(ResponseCode(19)).field("key", "value").body(vec![1; 3000]);
    seen.deferred.lock().remove(0).respond_with(&response);
    assert_eq!(format!("{:?}", answered.await.unwrap()), format!("{response:?}"));
    on_io_thread(&server, &client, |client| ready(begin(client, &request(NOW), LONG))).await;

    seen.connections.lock()[0].close("the test closes it");
    assert!(matches!(lost.await, Err(NoResponse::Lost(_))));
    assert!(on_io_thread(&server, &client, |client| begin(client, &request(NOW), LONG).is_none()).await);
    client.call(ADDRESS, request(NOW), LONG).await.unwrap();
    let early = on_io_thread(&server, &client, |client| waiting(client, EARLY, LONG)).await;
    assert_eq!(early.await.unwrap().remark, Some(seen.connections.lock()[1].id().to_string()));
}

#[tokio::test]
async fn direct_calls_keep_a_connection_from_being_idle() {
    let (server, seen) = server(|options| options.idle_timeout = 2 * LEAP_TIME);
    let client = connected(&server, ClientOptions::default()).await;
    for _ in 0..5 {
        on_io_thread(&server, &client, |client| waiting(client, LEAP, LONG)).await.await.unwrap();
    }
    client.call(ADDRESS, request(NOW), LONG).await.unwrap();
    assert_eq!((seen.opened.load(SeqCst), seen.closed.load(SeqCst)), (1, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_requests_of_ready_tasks_are_coalesced_into_one_write() {
    let (server, seen) = server(|_| {});
    let address: Arc<str> = server.local_addrs()[0].to_string().into();
    let client = Client::new(ClientOptions::default(), Arc::new(())).coalescing_writes();
    let _in_flight = client.begin(&address, &request(LATER), LONG).await.unwrap();
    client.call(&address, request(NOW), LONG).await.unwrap();
    let calls = (0..8).map(move |_| {
        let (client, address) = (client.clone(), address.clone());
        tokio::spawn(async move { client.call(&address, request(TURN), LONG).await.unwrap() })
    });
    tokio::spawn(async move { join_all(calls).await }).await.unwrap();
    assert_eq!(*seen.pending_counts.lock(), [8]);
}
