use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc;

use super::*;

pub(super) const CREDENTIALS: [(&str, &str); 3] =
    [("AWS_ACCESS_KEY_ID", "hush-id\n"), ("AWS_SECRET_ACCESS_KEY", "hush-key"), ("AWS_SESSION_TOKEN", "hush-token")];

pub(super) fn open_s3(endpoint: &str, style: AddressingStyle, variables: &[(&str, &str)]) -> Bucket {
    let options = BucketOptions { url: "s3://b/p".into(), endpoint: Some(endpoint.into()) };
    Bucket::open_with(&options, style, variables.iter().map(|(name, value)| ((*name).into(), (*value).into()))).unwrap()
}

/// A bucket whose server sends these statuses and bodies, or hangs up for status 0. `ECHO` in a body is replaced with
/// the request's header. Also returns those headers.
fn scripted(responses: Vec<(u16, String)>) -> (Bucket, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for (status, body) in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut header = String::new();
            while stream.read_line(&mut header).unwrap() > 2 {}
            let length = header.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.read_exact(&mut vec![0; length.unwrap_or(0)]).unwrap();
            let body = body.replace("ECHO", &header);
            sender.send(header).ok();
            if status > 0 {
                let fields = "Connection: close\r\nETag: \"e\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT";
                let response =
                    format!("HTTP/1.1 {status} X\r\n{fields}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                stream.get_mut().write_all(response.as_bytes()).unwrap();
            }
        }
    });
    (open_s3(&endpoint, AddressingStyle::Auto, &CREDENTIALS), requests)
}

pub(super) fn error(status: u16, code: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code><Message>ECHO</Message><Region>eu-west-1</Region></Error>"))
}

#[test]
fn an_error_names_its_remedy_and_no_credentials() {
    use ErrorKind::{Misconfigured, NotFound, Unavailable};
    for (responses, kind, text) in [
        (vec![error(404, "NoSuchKey")], NotFound, "cannot read s3://b/p/a: the object does not exist"),
        (vec![error(404, "NoSuchBucket")], Misconfigured, "404 NoSuchBucket; create the bucket"),
        (vec![(404, "<html>ECHO".into())], Misconfigured, "tieredStoreEndpoint is the S3 port"),
        (vec![error(403, "AccessDenied")], Misconfigured, "s3:ListBucket"),
        (vec![error(403, "hush-id")], Misconfigured, "responded with 403;"),
        (vec![error(403, "SignatureDoesNotMatch")], Misconfigured, "AWS_SECRET_ACCESS_KEY"),
        (vec![error(301, "PermanentRedirect")], Misconfigured, "set AWS_REGION=eu-west-1"),
        (vec![error(403, "SecondLevelDomainForbidden")], Misconfigured, "tieredStoreAddressingStyle=VIRTUAL_HOSTED"),
        (vec![error(403, "PathStyleDomainForbidden")], Misconfigured, "tieredStoreAddressingStyle=VIRTUAL_HOSTED"),
        (vec![error(451, "UnavailableForLegalReasons")], Misconfigured, "the account's balance"),
        (vec![error(403, "UserDisable")], Misconfigured, "the account's balance"),
        (vec![error(400, "KMS.DisabledException")], Misconfigured, "the bucket's KMS key"),
        (vec![error(400, "KMS.ThrottlingException"); 5], Unavailable, "400 KMS.ThrottlingException"),
        (vec![error(400, "UserNetworkTooSlow"); 5], Unavailable, "400 UserNetworkTooSlow"),
        (vec![error(503, "SlowDown"); 5], Unavailable, "503 SlowDown"),
        (vec![(0, String::new()); 5], Unavailable, "request to 127.0.0.1:"),
    ] {
        let (bucket, _) = scripted(responses);
        let error = bucket.block_on(bucket.get("a", 1)).unwrap_err();
        let message = error.to_string();
        assert!(error.kind == kind && message.contains(text) && !message.contains("hush"), "{error:?}");
    }
    let (bucket, _) = scripted(vec![(404, String::new()), error(404, "NoSuchBucket")]);
    assert_eq!(kind(bucket.block_on(bucket.head("a"))), Some(Misconfigured));
    let denied = "<Error><Key>p/a</Key><Code>AccessDenied</Code><Message>ECHO</Message></Error>";
    let (bucket, _) = scripted(vec![(200, format!("<DeleteResult>{denied}</DeleteResult>"))]);
    let message = bucket.block_on(bucket.delete("a")).unwrap_err().to_string();
    assert_eq!(message, "cannot delete s3://b/p/a: the server responded with 403 AccessDenied; grant s3:DeleteObject");
}

#[test]
fn a_conditional_write_is_retried_until_its_outcome_is_known() {
    let conflict = error(409, "ConditionalRequestConflict");
    let responses = vec![conflict, (200, String::new()), (0, String::new()), error(412, "PreconditionFailed")];
    let (bucket, requests) = scripted(responses);
    bucket.block_on(bucket.create("a", parts("123456789"))).unwrap();
    assert_eq!(kind(bucket.block_on(bucket.create("a", parts("123456789")))), Some(ErrorKind::AlreadyExists));
    for request in requests {
        let expected =
            ["PUT /b/p/a ", "if-none-match: *", "x-amz-checksum-crc64nvme: rosUhgp5mIg=", "UNSIGNED-PAYLOAD"];
        assert!(expected.iter().all(|part| request.contains(part)), "{request}");
    }
}

#[test]
fn a_server_that_ignores_the_condition_fails_the_probe() {
    let (bucket, _) = scripted(vec![(200, String::new()); 6]);
    let error = bucket.block_on(bucket.check_conditional_writes()).unwrap_err();
    assert!(error.kind == ErrorKind::Misconfigured && error.to_string().contains("If-None-Match"), "{error}");
}

#[test]
fn a_missing_permission_to_delete_fails_the_probe() {
    let (bucket, _) = scripted(vec![error(412, "PreconditionFailed"), error(403, "AccessDenied")]);
    let error = bucket.block_on(bucket.check_conditional_writes()).unwrap_err();
    assert!(error.kind == ErrorKind::Misconfigured && error.to_string().contains("s3:DeleteObject"), "{error}");
}

#[test]
fn a_full_bucket_is_named_at_once_and_still_serves_reads_and_deletions() {
    for full in
        [error(507, "XMinioStorageFull"), error(400, "XMinioAdminBucketQuotaExceeded"), error(403, "QuotaExceeded")]
    {
        let deleted = "<DeleteResult><Deleted><Key>p/a</Key></Deleted></DeleteResult>";
        let (bucket, _) = scripted(vec![full, (200, "x".into()), (200, deleted.into())]);
        let error = bucket.block_on(bucket.put("b", parts("b"))).unwrap_err();
        assert!(error.kind == ErrorKind::Unavailable && error.to_string().contains("the bucket is full"), "{error}");
        assert_eq!(bucket.block_on(bucket.get("a", 1)).unwrap(), "x");
        bucket.block_on(bucket.delete("a")).unwrap();
    }
}

#[test]
fn a_deletion_is_split_at_the_limit_and_fails_if_one_object_is_left() {
    let result = |content: &str| (200, format!("<DeleteResult>{content}</DeleteResult>"));
    let first = result("<Deleted><Key>p/0</Key></Deleted>");
    let second = result(
        "<Deleted><Key>p/1000</Key></Deleted><Error><Key>p/1001</Key><Code>Busy</Code><Message>ECHO</Message></Error>",
    );
    let (bucket, requests) = scripted(vec![first, second]);
    let error = bucket.block_on(bucket.delete_all((0..1002).map(|number| number.to_string()).collect())).unwrap_err();
    assert!(error.kind == ErrorKind::Unavailable && !error.to_string().contains("hush"), "{error}");
    assert_eq!(requests.try_iter().count(), 2);
}

#[test]
fn a_listing_continues_with_the_next_page_after_an_error() {
    let page = |name: &str, next: &str| {
        let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
        (
            200,
            format!(
                "<ListBucketResult><Contents><Key>p/{name}</Key><Size>1</Size>{time}</Contents>{next}</ListBucketResult>"
            ),
        )
    };
    let first = page("d/1", "<NextContinuationToken>next</NextContinuationToken>");
    let (bucket, requests) = scripted(vec![first, error(503, "SlowDown"), page("d/2", "")]);
    let mut names = Vec::new();
    bucket.block_on(bucket.list("d", &mut |object| names.push(object.name))).unwrap();
    assert_eq!(names, ["d/1", "d/2"]);
    assert!(requests.iter().last().unwrap().contains("continuation-token=next"));
}

#[test]
fn a_wrong_environment_is_found_before_any_request() {
    let with = |name, value| [&CREDENTIALS[..], &[(name, value)]].concat();
    for (endpoint, variables, text) in [
        ("", with("AWS_ENDPOINT_URL", "http://a:hush@127.0.0.1:1"), "AWS_ENDPOINT_URL must be"),
        ("", with("AWS_REGION", "a b"), "AWS_REGION contains"),
        ("", with("AWS_SESSION_TOKEN", "hush\nhush"), "AWS_SESSION_TOKEN contains"),
        ("", with("AWS_CA_BUNDLE", "/dev/null"), "has no certificates"),
        ("", CREDENTIALS[..1].to_vec(), "there are no credentials"),
        ("127.0.0.1:1", CREDENTIALS.to_vec(), "tieredStoreEndpoint must be"),
    ] {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        let error = crate::bucket::s3::open("b", Some(endpoint), AddressingStyle::Auto, variables).err().unwrap();
        assert!(error.contains(text) && !error.contains("hush"), "{error}");
    }
}

#[test]
#[ignore = "needs an S3 server: set TEST_S3_URL to an empty prefix, and the AWS variables to its endpoint and static keys"]
fn a_real_server_keeps_the_contract() {
    let endpoint = Some(std::env::var("AWS_ENDPOINT_URL").unwrap());
    let bucket = Bucket::open(&BucketOptions { url: std::env::var("TEST_S3_URL").unwrap(), endpoint }).unwrap();
    bucket.block_on(check_contract(&bucket));
}
