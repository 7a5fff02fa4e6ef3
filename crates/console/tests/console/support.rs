//! A test console and an HTTP client for it.

use minreq::Method;
use raptormq_console::{Options, RunningConsole};
use raptormq_testkit::{Cluster, Peer, TIMEOUT, until};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) struct TestConsole {
    pub(crate) console: RunningConsole,
    pub(crate) options: Options,
    _directory: TempDir,
}

impl TestConsole {
    pub(crate) fn start(cluster: &Cluster, prepare: impl FnOnce(&mut Options)) -> TestConsole {
        let (directory, mut options) = (tempfile::tempdir().unwrap(), Options::default());
        (options.address, options.port) = (Some([127, 0, 0, 1].into()), 0);
        (options.data_dir, options.timeout) = (directory.path().into(), TIMEOUT);
        options.name_servers = vec![cluster.namesrv_addr().into()];
        prepare(&mut options);
        TestConsole { console: raptormq_console::start(options.clone()).unwrap(), options, _directory: directory }
    }

    pub(crate) fn restart(self) -> TestConsole {
        drop(self.console);
        TestConsole { console: raptormq_console::start(self.options.clone()).unwrap(), ..self }
    }

    /// A caller that sends no headers.
    pub(crate) fn bare(&self) -> Caller {
        Caller { url: self.console.url().into(), headers: Vec::new() }
    }

    pub(crate) fn caller(&self) -> Caller {
        self.bare().with("x-xsrf-token", "1")
    }
}

/// A cluster with the topic T of three queues, and its console.
pub(crate) async fn with_topic() -> (Cluster, TestConsole, Caller) {
    let cluster = Cluster::builder().set("traceTopicEnable", "true").start().await.unwrap();
    Peer::new(cluster.broker_addr()).create_topic("T", 3).await;
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    caller.until("topic?topic=T", |topic| topic["queues"].is_array()).await;
    (cluster, site, caller)
}

#[derive(Clone)]
pub(crate) struct Caller {
    url: String,
    headers: Vec<(String, String)>,
}

impl Caller {
    pub(crate) fn with(&self, name: &str, value: &str) -> Caller {
        Caller { url: self.url.clone(), headers: [self.headers.clone(), vec![(name.into(), value.into())]].concat() }
    }

    /// Sends a POST if there is a body, and otherwise a GET. A path without a leading slash is relative to `/api/v1`.
    pub(crate) async fn request(&self, path: &str, body: Option<Value>) -> minreq::Response {
        self.send(if body.is_some() { Method::Post } else { Method::Get }, path, body).await
    }

    pub(crate) async fn send(&self, method: Method, path: &str, body: Option<Value>) -> minreq::Response {
        let url =
            path.strip_prefix('/').map_or(format!("{}api/v1/{path}", self.url), |path| format!("{}{path}", self.url));
        let request =
            body.iter().map(Value::to_string).fold(minreq::Request::new(method, url), minreq::Request::with_body);
        let request = request.with_headers(self.headers.clone()).with_timeout(2 * TIMEOUT.as_secs());
        let (done, response) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || drop(done.send(request.send())));
        response.await.unwrap().unwrap()
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        json_of(&self.request(path, None).await)
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Value {
        json_of(&self.request(path, Some(body)).await)
    }

    /// A change that must succeed everywhere.
    pub(crate) async fn done(&self, path: &str, body: Value) -> Value {
        let response = self.post(path, body).await;
        let is_rejected = !response["error"].is_null() || response["status"] == -1;
        assert!(!is_rejected && !column(&response["results"], "ok").contains(&false.into()), "{path}: {response}");
        response
    }

    pub(crate) async fn until(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until(path, async || {
            let response = self.get(path).await;
            if condition(&response) { Ok(response) } else { Err(response) }
        })
        .await
    }
}

/// The dashboard's findings, except those about the disk of the machine that runs the test.
pub(crate) fn findings_of(overview: &Value) -> Value {
    overview["findings"].as_array().unwrap().iter().filter(|finding| finding["kind"] != "disk").cloned().collect()
}

/// Parses a response. A stream becomes an object with its `messages` and, by type, the last event of each other type.
pub(crate) fn json_of(response: &minreq::Response) -> Value {
    let text = response.as_str().unwrap();
    if response.headers["content-type"] != "text/event-stream" {
        return serde_json::from_str(text).unwrap();
    }
    let mut all = serde_json::json!({ "messages": [] });
    for event in text.lines().filter_map(|line| line.strip_prefix("data: ")?.parse::<Value>().ok()) {
        match event["type"].as_str().unwrap() {
            "message" => all["messages"].as_array_mut().unwrap().push(event["message"].clone()),
            kind => all[kind] = event.clone(),
        }
    }
    all
}

pub(crate) fn column(rows: &Value, field: &str) -> Vec<Value> {
    rows.as_array().into_iter().flatten().map(|row| row[field].clone()).collect()
}

/// The row of a list with this name; null if there is none.
pub(crate) fn row<'v>(list: &'v Value, name: &str) -> &'v Value {
    list["rows"].as_array().unwrap().iter().find(|row| row["name"] == name).unwrap_or(&Value::Null)
}

pub(crate) fn escaped(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
