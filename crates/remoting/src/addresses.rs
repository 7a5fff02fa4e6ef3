//! Name server addresses: parsing address lists, and fetching them from an HTTP address server.
//!
//! Java: `common/namesrv/DefaultTopAddressing.java`, `common/utils/HttpTinyClient.java`.

use std::io::Read;
use std::time::Duration;

use raptormq_config::host_port;
use thiserror::Error;
use tokio::sync::oneshot;

/// The port used when an address has none.
const DEFAULT_PORT: u16 = 9876;
/// Schemes of an address in URL form.
const SCHEMES: [&str; 2] = ["rocketmq://", "http://"];
/// Timeout for an address server request, in seconds. Java: 3 s in `DefaultTopAddressing.fetchNSAddr`.
const TIMEOUT_S: u64 = 3;
/// Maximum size of an address server's response body.
const LIST_BYTES_MAX: usize = 64 << 10;
/// Maximum number of name servers accepted from an address server.
const ADDRESSES_MAX: usize = 128;
/// Maximum size of the status line, and of the headers, of an address server's response.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 3;
/// Maximum number of characters of invalid input to quote in an error.
const QUOTED_CHARS_MAX: usize = 100;

/// An invalid list of name server addresses.
#[derive(Debug, Error)]
pub enum AddressError {
    /// The list contains credentials, a path or a query.
    #[error("name server address {0:?}: only hosts and ports are allowed, without credentials, path or query")]
    More(String),
    /// An entry is not a valid address.
    #[error("invalid address {0:?}: expected host:port")]
    NoAddress(String),
}

/// A failure to fetch the name server list from an address server.
#[derive(Debug, Error)]
#[error(
    "the address server {url} {reason}; expected a response of the form host:port;host:port. Specify the name \
     servers directly, or correct the URL"
)]
pub struct AddressServerError {
    url: String,
    reason: String,
}

/// Parses a list of name servers: `host:port` entries separated by `;` or `,`, optionally as
/// `rocketmq://host:port,host:port`. The default port is 9876. An empty string yields an empty list.
///
/// # Errors
/// An entry is not a valid address.
pub fn parse_addresses(text: &str) -> Result<Vec<String>, AddressError> {
    let list = text.trim();
    let list = SCHEMES.iter().find_map(|scheme| list.strip_prefix(scheme)).unwrap_or(list).trim_end_matches('/');
    if list.contains(['@', '?', '/']) {
        return Err(AddressError::More(truncated(text)));
    }
    list.split([';', ',']).map(str::trim).filter(|one| !one.is_empty()).map(with_port).collect()
}

/// Fetches the name server list from an HTTP address server. The first line of the response body is the list.
///
/// The request runs on a separate thread and takes at most 3 seconds, plus the time for the DNS lookup.
/// Dropping the future does not cancel it.
///
/// # Errors
/// The request fails, or the response is not a list of 1 to 128 addresses in at most 64 KiB.
pub async fn query_address_server(url: &str) -> Result<Vec<String>, AddressServerError> {
    let unusable = |reason: String| AddressServerError { url: url.to_owned(), reason };
    let timeout_s = TIMEOUT_S + lookup_time(url).await.as_secs();
    let owned = url.to_owned();
    let (sender, response) = oneshot::channel();
    // The caller may have stopped waiting.
    let work = move || drop(sender.send(get(&owned, timeout_s)));
    let thread = std::thread::Builder::new().name("address-server".into()).spawn(work);
    thread.map_err(|error| unusable(format!("cannot be queried: {error}")))?;
    let text = response.await.map_err(|error| unusable(format!("cannot be queried: {error}")))?.map_err(unusable)?;
    // Java also uses only the first line.
    let line = text.trim().lines().next().unwrap_or_default();
    let addresses = parse_addresses(line).map_err(|error| unusable(format!("returned an invalid list: {error}")))?;
    match addresses.len() {
        0 => Err(unusable("returned no name servers".to_owned())),
        count if count > ADDRESSES_MAX => {
            Err(unusable(format!("returned {count} name servers, more than the limit of {ADDRESSES_MAX}")))
        }
        _ => Ok(addresses),
    }
}

/// How long it takes to look up the URL's host. The HTTP library has its own lookup, which counts towards its timeout.
async fn lookup_time(url: &str) -> Duration {
    let authority = url.split('/').nth(2).unwrap_or_default();
    crate::resolve::lookup_time(host_port::host(&host_port::with_default_port(authority, 80))).await
}

/// Fetches a URL. Blocks for at most the timeout.
fn get(url: &str, timeout_s: u64) -> Result<String, String> {
    let request = minreq::get(url)
        .with_timeout(timeout_s)
        .with_max_redirects(REDIRECTS_MAX)
        .with_max_status_line_length(HEAD_BYTES_MAX)
        .with_max_headers_size(HEAD_BYTES_MAX);
    let mut response = request.send_lazy().map_err(|error| format!("did not respond: {error}"))?;
    if response.status_code != 200 {
        // If there was no status line, the reason phrase reports that.
        return Err(format!("responded with status {} ({})", response.status_code, truncated(&response.reason_phrase)));
    }
    let mut body = Vec::new();
    let limit = LIST_BYTES_MAX as u64 + 1;
    Read::take(&mut response, limit).read_to_end(&mut body).map_err(|error| format!("did not respond: {error}"))?;
    if body.len() > LIST_BYTES_MAX {
        return Err(format!("returned more than {LIST_BYTES_MAX} bytes"));
    }
    // A truncated list could end in a wrong address. minreq removes `transfer-encoding` only after the last chunk.
    let length = response.headers.get("content-length").and_then(|length| length.parse().ok());
    if length.unwrap_or(body.len()) != body.len() || response.headers.contains_key("transfer-encoding") {
        return Err(format!("closed the connection after {} bytes of its response", body.len()));
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn with_port(address: &str) -> Result<String, AddressError> {
    let complete = host_port::with_default_port(address, DEFAULT_PORT);
    let is_host = |host: &str| !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control());
    match host_port::split(&complete) {
        Some((host, _)) if is_host(host) => Ok(complete),
        _ => Err(AddressError::NoAddress(truncated(address))),
    }
}

/// Truncates text for an error message. It may be a whole web page.
fn truncated(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn addresses_are_parsed_in_every_usual_form() {
        for (text, addresses) in [
            ("127.0.0.1:9876", vec!["127.0.0.1:9876"]),
            (" a:1 ; b:2;", vec!["a:1", "b:2"]),
            ("rocketmq://a,b:2/", vec!["a:9876", "b:2"]),
            ("::1", vec!["[::1]:9876"]),
            ("[::1]", vec!["[::1]:9876"]),
            ("[::1]:5", vec!["[::1]:5"]),
            ("", vec![]),
            (" ; ", vec![]),
        ] {
            assert_eq!(parse_addresses(text).unwrap(), addresses, "{text}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in ["a:b", "a:99999", ":1", "rocketmq://user:secret@a:1", "a:1/?tls=true", "not found", "a:1\nb:2"] {
            assert!(parse_addresses(text).is_err(), "{text}");
        }
        assert!(parse_addresses(&"/x".repeat(1 << 16)).unwrap_err().to_string().len() < 256);
    }

    /// Queries an address server that responds with these bytes, repeating them forever if `is_endless`.
    async fn query_mock(response: Vec<u8>, is_endless: bool) -> Result<Vec<String>, String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/rocketmq/nsaddr", listener.local_addr().unwrap());
        let serving = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 4096];
            let _ = stream.read(&mut request);
            let _ = stream.write_all(&response);
            // Until the client closes the connection.
            while is_endless && stream.write_all(&response).is_ok() {}
        });
        let addresses = query_address_server(&url).await.map_err(|error| error.to_string());
        serving.join().unwrap();
        addresses.inspect_err(|error| assert!(error.contains(&url) && error.contains("host:port;host:port"), "{error}"))
    }

    fn page(status: &str, headers: &str, body: &str) -> Vec<u8> {
        format!("HTTP/1.1 {status}\r\n{headers}\r\n{body}").into_bytes()
    }

    #[tokio::test]
    async fn an_address_server_returns_name_servers() {
        let list = Ok(vec!["a:1".to_owned(), "b:9876".to_owned()]);
        for (headers, body) in [
            ("Content-Length: 6\r\n", "a:1;b\n"),
            ("", "\r\n a:1;b; \r\nand a word on that"),
            ("Transfer-Encoding: chunked\r\n", "2\r\na:\r\n3\r\n1;b\r\n0\r\n\r\n"),
        ] {
            assert_eq!(query_mock(page("200 OK", headers, body), false).await, list, "{headers}{body}");
        }
    }

    #[tokio::test]
    async fn an_invalid_list_is_rejected_with_the_reason() {
        let many = "a:1;".repeat(ADDRESSES_MAX + 1);
        let long = "a".repeat(LIST_BYTES_MAX + 1);
        for (response, reason) in [
            (page("404 Not Found", "Content-Length: 3\r\n", "a:1"), "responded with status 404"),
            (page("200 OK", "Content-Length: 0\r\n", ""), "returned no name servers"),
            (page("200 OK", "", ";"), "returned no name servers"),
            (page("200 OK", "", "<html></html>"), "invalid list"),
            (page("200 OK", "", "no cluster"), "invalid list"),
            (page("200 OK", "", &many), "returned 129 name servers, more than the limit of 128"),
            (page("200 OK", "", &long), "more than 65536 bytes"),
            (page("200 OK", "Content-Length: 9\r\n", "a:1;b:98"), "closed the connection after 8 bytes"),
            (page("200 OK", "Transfer-Encoding: chunked\r\n", "9\r\na:1;b:98"), "closed the connection after 8 bytes"),
            (page("302 Found", "Location: https://127.0.0.1:1/\r\n", ""), "did not respond"),
            (b"SSH-2.0-OpenSSH_9.2\r\n".to_vec(), "did not provide a status line"),
            (Vec::new(), "did not provide a status line"),
        ] {
            let error = query_mock(response, false).await.unwrap_err();
            assert!(error.contains(reason), "{reason:?} is not in: {error}");
        }
    }

    #[tokio::test]
    async fn an_endless_response_is_cut_off() {
        let mut header = b"HTTP/1.1 200 OK\r\n".to_vec();
        header.extend(b"Same: header\r\n".repeat(HEAD_BYTES_MAX / 13));
        for response in [header, vec![b'x'; 1000], page("200 OK", "", &"a:1;".repeat(1000))] {
            query_mock(response, true).await.unwrap_err();
        }
    }

    #[tokio::test]
    async fn a_silent_address_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let began = Instant::now();
        let error = query_address_server(&url).await.unwrap_err().to_string();
        assert!(error.contains("did not respond") && error.contains(&url), "{error}");
        assert!(began.elapsed() < Duration::from_secs(20 + TIMEOUT_S), "{:?}", began.elapsed());
    }
}
