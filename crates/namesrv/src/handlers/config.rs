//! Requests that read and update the name server's configuration.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use raptormq_config::Properties;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_remoting::Response;

use super::{Call, Failure, Reply};
use crate::name_server::NameServer;
use crate::persister::Change;

/// GET_NAMESRV_CONFIG (319): all keys in properties format, sorted.
pub(super) fn get(namesrv: &NameServer, _: &Call<'_, '_>) -> Result<Reply, Failure> {
    let pairs: BTreeMap<&str, String> = namesrv.settings().pairs().into_iter().collect_tree();
    let mut text = String::with_capacity(64 * pairs.len());
    for (key, value) in pairs {
        let _ = writeln!(text, "{key}={value}"); // writing to a String cannot fail
    }
    Ok(Reply::Now(Response::new(ResponseCode::SUCCESS).body(text)))
}

/// UPDATE_NAMESRV_CONFIG (318): applies a properties text completely or not at all. Java applies the keys it recognizes
/// and always reports success; here unknown keys, read-only keys and invalid values are rejected.
pub(super) fn update(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let text = std::str::from_utf8(call.request.body).map_err(Failure::system)?;
    let changes =
        Properties::parse(Path::new("the request"), Properties::escape(text).as_bytes()).map_err(Failure::system)?;
    let settings = namesrv.settings();
    let mut black_list = settings.namesrv.config_black_list.split(';').map(str::trim);
    if black_list.any(|listed| changes.get(listed).is_some()) {
        let remark = "Can not update config in black list.".to_owned();
        return Err(Failure { code: ResponseCode::NO_PERMISSION, remark });
    }
    Ok(Reply::Persist(Change::Settings(changes)))
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::code::RequestCode;

    use super::super::testing::{code_and_remark, send, text};
    use super::*;
    use crate::name_server::testing::Fixture;

    fn update(fixture: &Fixture, body: &str) -> Response {
        send(&fixture.namesrv, RequestCode::UPDATE_NAMESRV_CONFIG, &[], body.as_bytes())
    }

    fn shown(fixture: &Fixture) -> Vec<String> {
        let response = send(&fixture.namesrv, RequestCode::GET_NAMESRV_CONFIG, &[], b"");
        text(&response).lines().map(str::to_owned).collect()
    }

    #[test]
    fn the_configuration_is_shown_sorted_and_changes_show() {
        let fixture = Fixture::new();
        let before = shown(&fixture);
        assert!(before.is_sorted());
        assert!(before.contains(&"orderMessageEnable=false".to_owned()));
        assert!(before.contains(&"listenPort=9876".to_owned()));
        assert_eq!(
            code_and_remark(&update(&fixture, "orderMessageEnable=true\nproductEnvName=z\u{e9}\u{1f600}\n")),
            (0, "productEnvName is stored, but has no effect in RaptorMQ")
        );
        let after = shown(&fixture);
        assert!(after.contains(&"orderMessageEnable=true".to_owned()));
        assert!(after.contains(&"productEnvName=z\u{e9}\u{1f600}".to_owned()));
        assert_eq!(code_and_remark(&update(&fixture, "")), (0, ""));
    }

    #[test]
    fn a_forbidden_update_is_rejected_and_changes_nothing() {
        let fixture = Fixture::new();
        let before = shown(&fixture);
        for key in ["configBlackList", "configStorePath", "kvConfigPath"] {
            let rejected = update(&fixture, &format!("orderMessageEnable=true\n{key}=/x\n"));
            assert_eq!(code_and_remark(&rejected), (16, "Can not update config in black list."));
        }
        for (body, expected) in [
            ("rocketmqHome=/x", "rocketmqHome: this key can only be set in the config file"),
            ("noSuchKey=1\norderMessageEnable=true", "noSuchKey: there is no such key"),
            ("orderMessageEnable=maybe", "the request line 1: orderMessageEnable=maybe: expected true or false"),
        ] {
            let rejected = update(&fixture, body);
            assert_eq!(rejected.code, ResponseCode::INVALID_PARAMETER);
            assert!(code_and_remark(&rejected).1.starts_with(expected), "{}", code_and_remark(&rejected).1);
        }
        assert_eq!(update(&fixture, "a=\\u12").code, ResponseCode::SYSTEM_ERROR);
        assert_eq!(shown(&fixture), before);
    }
}
