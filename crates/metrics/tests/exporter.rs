//! An exporter as scrapers, probes and collectors see it, including misbehaving ones.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{BufRead, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use raptormq_metrics::{Exporter, Health, Metric, Node, Options, Snapshot, Source, Status};

const TIMEOUT: Duration = Duration::from_secs(60);
const SENT: Metric = Metric::counter("sent_total", "Sent.");
const AGE: Metric = Metric::age("age", "Age.");
const TOOK: Metric = Metric::histogram("took", "Took.", &[1.0, 10.0]).unit("ms");

struct Fake<F>(Status, F);

impl<F: Fn(&mut Snapshot) + Send + Sync> Source for Fake<F> {
    fn collect(&self, snapshot: &mut Snapshot) {
        self.1(snapshot);
    }

    fn check(&self, health: &mut Health) {
        health.note("fake", self.0, "one\nline");
    }
}

fn prom() -> Options {
    Options { exporter_type: "PROM".into(), host: "127.0.0.1".into(), port: 0, scope: "s", ..Options::default() }
}

fn otlp(collector: &TcpListener) -> Options {
    let grpc_target = format!("http://{}", collector.local_addr().unwrap());
    Options { exporter_type: "OTLP_GRPC".into(), grpc_target, serves_health: true, ..prom() }
}

fn start(options: Options, collect: impl Fn(&mut Snapshot) + Send + Sync + 'static) -> Exporter {
    let exporter = Exporter::start(options).unwrap();
    exporter.add(Arc::new(Fake(Status::Ok, collect)));
    exporter
}

fn send(exporter: &Exporter, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(exporter.local_addr().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    stream
}

/// Returns the HTTP status and the connection, with the rest of the response unread.
fn get_status(exporter: &Exporter, request: &str) -> (u16, TcpStream) {
    let (mut stream, mut head) = (send(exporter, &format!("{request} HTTP/1.1\r\n\r\n")), *b"HTTP/1.1 000");
    stream.read_exact(&mut head).unwrap();
    (std::str::from_utf8(&head[9..]).unwrap().parse().unwrap(), stream)
}

fn body(exporter: &Exporter, request: &str) -> String {
    std::io::read_to_string(get_status(exporter, request).1).unwrap().split_once("\r\n\r\n").unwrap().1.to_owned()
}

#[test]
fn labels_are_escaped_and_buckets_are_cumulative() {
    let exporter = start(Options { labels: "a.b:c:d, topic:hidden".into(), ..prom() }, |snapshot| {
        snapshot.add(SENT, &[("topic", "\"} 1\nx\\")], 2.0);
        [1.0, 2.0, 11.0].into_iter().for_each(|ms| snapshot.add(TOOK, &[("topic", "T")], ms));
    });
    let checks = r#"# HELP raptormq_health_check 1 while this check of /readyz passes.
# TYPE raptormq_health_check gauge
raptormq_health_check{otel_scope_name="s",a_b="c:d",check="fake",topic="hidden"} 1
"#;
    let expected = r#"# HELP sent_total Sent.
# TYPE sent_total counter
sent_total{otel_scope_name="s",a_b="c:d",topic="\"} 1\nx\\"} 2
# HELP took_milliseconds Took.
# TYPE took_milliseconds histogram
took_milliseconds_bucket{otel_scope_name="s",a_b="c:d",topic="T",le="1.0"} 1
took_milliseconds_bucket{otel_scope_name="s",a_b="c:d",topic="T",le="10.0"} 2
took_milliseconds_bucket{otel_scope_name="s",a_b="c:d",topic="T",le="+Inf"} 3
took_milliseconds_sum{otel_scope_name="s",a_b="c:d",topic="T"} 14
took_milliseconds_count{otel_scope_name="s",a_b="c:d",topic="T"} 3
"#;
    assert_eq!(body(&exporter, "GET /metrics"), [checks, expected].concat());
    assert_eq!(body(&exporter, "GET /?name%5B%5D=sent_total"), expected.split("# HELP took").next().unwrap());
    assert_eq!(body(&exporter, "HEAD /metrics"), "");
    assert_eq!(
        ["POST /metrics", "GET /other", "\u{1}"].map(|request| get_status(&exporter, request).0),
        [405, 404, 400]
    );
}

#[test]
fn fifty_thousand_topics_give_a_bounded_page_with_the_right_totals() {
    let exporter = start(Options { series_max: 100, ..prom() }, |snapshot| {
        for topic in 0..50_000 {
            [SENT, AGE, TOOK]
                .into_iter()
                .for_each(|metric| snapshot.add(metric, &[("topic", &topic.to_string())], 1.0));
        }
    });
    let page = body(&exporter, "GET /metrics");
    assert_eq!(page.lines().filter(|line| !line.starts_with('#')).count(), 1 + 101 + 101 + 105);
    for (name, rest) in [("sent_total", 49_900), ("age_milliseconds", 1), ("took_milliseconds_count", 49_980)] {
        assert!(
            page.contains(&format!("{name}{{otel_scope_name=\"s\",otel_metric_overflow=\"true\"}} {rest}\n")),
            "{page}"
        );
    }
}

#[test]
fn probes_follow_the_worst_check() {
    let exporter = Exporter::start(Options { exporter_type: "DISABLE".into(), serves_health: true, ..prom() }).unwrap();
    let statuses = || ["GET /healthz", "GET /readyz"].map(|request| get_status(&exporter, request).0);
    assert_eq!(statuses(), [200, 503]);
    for (status, expected) in [(Status::Ok, [200, 200]), (Status::NotReady, [200, 503]), (Status::Failed, [503, 503])] {
        exporter.add(Arc::new(Fake(status, |_: &mut Snapshot| ())));
        assert_eq!(statuses(), expected);
    }
    assert!(body(&exporter, "GET /readyz").ends_with("[not ready] fake: one line\n[failed] fake: one line\n"));
    assert_eq!(get_status(&exporter, "GET /metrics").0, 404);
}

#[test]
fn idle_connections_and_a_hanging_collection_block_neither_probes_nor_shutdown() {
    let barrier = Arc::new(Barrier::new(2));
    let inside = Arc::clone(&barrier);
    let exporter = start(prom(), move |_| {
        inside.wait();
        inside.wait();
    });
    let mut scraper = send(&exporter, "GET /metrics HTTP/1.1\r\n\r\n");
    barrier.wait();
    let _silent: Vec<_> = (0..100).map(|_| send(&exporter, "GET /met")).collect();
    assert_eq!(get_status(&exporter, "GET /readyz").0, 200);
    assert_eq!(scraper.read(&mut [0]).unwrap(), 0, "the oldest connection is closed");
    drop(exporter);
    barrier.wait();
}

struct Server(Node);

impl Source for Server {
    fn collect(&self, _: &mut Snapshot) {}

    fn check(&self, _: &mut Health) {}

    fn node(&self) -> Option<&Node> {
        Some(&self.0)
    }
}

#[test]
fn each_server_reports_its_version_and_commit() {
    raptormq_protocol::release::set_commit("0123abcd");
    let exporter = Exporter::start(prom()).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let expected = ["broker", "proxy"].map(|kind| {
        exporter.add(Arc::new(Server(Node::new("c", kind, "n", "host:1".into()))));
        let labels = format!(r#"cluster="c",commit="0123abcd",node_id="n",node_type="{kind}",version="{version}""#);
        format!(r#"raptormq_build_info{{otel_scope_name="s",{labels}}} 1"#)
    });
    assert_eq!(body(&exporter, "GET /metrics").lines().skip(2).collect::<Vec<_>>(), expected);
    assert_eq!(body(&exporter, "GET /metrics/legacy"), "");
}

/// Its collection hangs until the barrier is reached.
struct Stalled(Node, Barrier);

impl Source for Stalled {
    fn collect(&self, _: &mut Snapshot) {
        self.1.wait();
    }

    fn check(&self, health: &mut Health) {
        health.note("io", Status::NotReady, "stalled");
    }

    fn node(&self) -> Option<&Node> {
        Some(&self.0)
    }

    fn is_stalled(&self) -> bool {
        true
    }
}

#[test]
fn the_checks_of_all_sources_are_published_while_a_stalled_one_blocks_the_collection() {
    let exporter = start(prom(), |snapshot| snapshot.add(SENT, &[], 1.0));
    let stalled = Arc::new(Stalled(Node::new("c", "broker", "b", "host:1".into()), Barrier::new(2)));
    exporter.add(stalled.clone());
    let expected = [
        r#"raptormq_health_check{otel_scope_name="s",check="fake"} 1"#,
        r#"raptormq_health_check{otel_scope_name="s",check="io",cluster="c",node_id="b",node_type="broker"} 0"#,
    ];
    // The first scrape begins the collection, and the second finds it running.
    for _ in 0..2 {
        assert_eq!(body(&exporter, "GET /metrics").lines().skip(2).collect::<Vec<_>>(), expected);
    }
    stalled.1.wait();
}

/// An exporter whose page has this many series of 4 KiB, and the text of the page.
fn with_long_series(count: usize) -> (Exporter, String) {
    let padding = "x".repeat(4096);
    let line = |n| format!("sent_total{{otel_scope_name=\"s\",n=\"{n}\",padding=\"{padding}\"}} {n}\n");
    let page =
        "# HELP sent_total Sent.\n# TYPE sent_total counter\n".to_owned() + &String::from_iter((0..count).map(line));
    let exporter = start(Options { labels: format!("padding:{padding}"), ..prom() }, move |snapshot| {
        (0..count).for_each(|n| snapshot.add(SENT, &[("n", &n.to_string())], n as f64));
    });
    (exporter, page)
}

/// Reads the rest of a response. Returns its head and its body, or `None` if a chunked body is incomplete.
fn read_response(mut stream: TcpStream) -> Option<(String, Vec<u8>)> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    let (head, mut rest) = bytes.split_at(bytes.windows(4).position(|window| window == b"\r\n\r\n").unwrap() + 4);
    let head = String::from_utf8(head.to_vec()).unwrap();
    if !head.contains("transfer-encoding: chunked") {
        return Some((head, rest.to_vec()));
    }
    let mut body = Vec::new();
    while rest != b"0\r\n\r\n" {
        let mut size = String::new();
        rest.read_line(&mut size).unwrap();
        let size = usize::from_str_radix(size.trim(), 16).ok()?;
        body.extend_from_slice(rest.get(..size)?);
        rest = rest.get(size + 2..)?;
    }
    Some((head, body))
}

#[test]
fn a_small_page_has_a_length_and_a_large_one_is_chunked() {
    for (count, has_length) in [(200, true), (400, false)] {
        let (exporter, page) = with_long_series(count);
        for encoding in ["identity", "gzip"] {
            let request = format!("GET /metrics?name[]=sent_total HTTP/1.1\r\nAccept-Encoding: {encoding}\r\n\r\n");
            let (head, body) = read_response(send(&exporter, &request)).unwrap();
            assert_eq!(head.contains(&format!("content-length: {}\r\n", body.len())), has_length, "{head}");
            let text = match encoding {
                "gzip" => std::io::read_to_string(flate2::read::GzDecoder::new(&*body)),
                _ => std::io::read_to_string(&*body),
            };
            assert!(text.unwrap() == page, "{count} series, {encoding}");
        }
    }
}

#[test]
fn a_fifth_large_page_displaces_one_whose_scraper_is_silent() {
    // Larger than the send and receive buffers together.
    let (exporter, page) = with_long_series(12_000);
    let scrape = || get_status(&exporter, "GET /metrics?name[]=sent_total").1;
    let is_complete = |stream| read_response(stream).is_some_and(|(_, body)| body == page.as_bytes());
    let silent = [(); 4].map(|()| scrape());
    assert_eq!(["GET /readyz", "GET /metrics?name[]=small"].map(|request| get_status(&exporter, request).0), [200; 2]);
    assert!(is_complete(scrape()));
    assert_eq!(silent.map(is_complete).iter().filter(|is_complete| **is_complete).count(), 3);
}

#[test]
fn numbers_are_written_in_full() {
    let numbers = [0.0, -3.0, 0.25, 1e-7, 2f64.powi(53), 2f64.powi(63), 1e30, f64::NAN];
    let exporter = start(prom(), move |snapshot| {
        numbers.into_iter().for_each(|number| snapshot.add(SENT, &[("n", &number.to_string())], number));
    });
    let expected = numbers.map(|number| format!(r#"sent_total{{otel_scope_name="s",n="{number}"}} {number}"#));
    assert_eq!(body(&exporter, "GET /metrics?name[]=sent_total").lines().skip(2).collect::<Vec<_>>(), expected);
}

#[test]
fn an_unresponsive_collector_times_out_and_is_retried() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = Options { grpc_interval_ms: 10, grpc_timeout_ms: 100, ..otlp(&collector) };
    let exporter = start(options, |snapshot| snapshot.add(SENT, &[], 1.0));
    for stream in collector.incoming().take(3) {
        let mut stream = stream.unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(get_status(&exporter, "GET /readyz").0, 200);
        stream.read_to_end(&mut Vec::new()).expect("the exporter closes the connection");
    }
}

#[test]
fn errors_name_the_invalid_option_and_omit_secrets() {
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupied.local_addr().unwrap();
    for (key, options) in [
        ("metricsExporterType", Options { exporter_type: "PROMETHEUS".into(), ..prom() }),
        ("metricsPromExporterPort", Options { port: address.port(), ..prom() }),
        ("metricsLabel", Options { labels: "a=b".into(), ..prom() }),
        ("metricsLabel", Options { labels: "le:1".into(), ..prom() }),
        ("metricsGrpcExporterTarget", Options { grpc_target: String::new(), ..otlp(&occupied) }),
        ("metricsGrpcExporterTarget", Options { grpc_target: format!("grpc://{address}"), ..otlp(&occupied) }),
        (
            "metricsGrpcExporterTarget",
            Options { grpc_target: format!("http://me:s3cret@{address}"), ..otlp(&occupied) },
        ),
        ("metricsGrpcExporterHeader", Options { grpc_headers: "token=s3cret".into(), ..otlp(&occupied) }),
        ("metricsGrpcExporterHeader", Options { grpc_headers: "Bearer s3cret:x".into(), ..otlp(&occupied) }),
        ("metricGrpcExporterIntervalInMills", Options { grpc_interval_ms: 0, ..otlp(&occupied) }),
    ] {
        let error = Exporter::start(options).err().expect(key).to_string();
        assert!(error.contains(key) && !error.contains("s3cret"), "{key}: {error}");
    }
}
