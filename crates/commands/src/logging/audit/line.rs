//! Formats an event of the audit log as a line of JSON without secrets.
//!
//! A body is shown only if it can be parsed, because only then can its secrets be found. Error messages quote the input
//! that they reject, so a response's remark is shown only if nothing in the request had to be hidden.

use std::path::Path;

use raptormq_config::{Properties, is_declared, may_be_secret, may_reveal_secret};
use raptormq_console::audit::{is_within_limit, redacted};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::json::parse_value;
use raptormq_remoting::audit::{Action, Change, Event};
use serde_json::{Map, Value, json};

const MASK: &str = "***";

/// The header fields that sign a request.
const SIGNATURE_FIELDS: [&str; 5] = ["Signature", "NewSignature", "SecurityToken", "!Bound", "groupSignature"];

/// `lost_count` is the number of lines that were lost before this line.
pub(super) fn format(event: &Event, owner: Option<&str>, lost_count: u64) -> String {
    let mut line = match &event.action {
        Action::Change(change) => describe(change),
        Action::Denial { request, reason, suppressed } => {
            json!({ "request": request, "result": "DENIED", "detail": reason, "suppressed": suppressed })
        }
    };

    let time = jiff::Timestamp::try_from(event.time).unwrap_or_default();
    line["time"] = format!("{time:.3}").into();
    line["server"] = event.server.into();
    line["user"] = event.user.as_deref().into();
    line["address"] = event.client.to_canonical().to_string().into();
    if event.peer != event.client {
        line["peer"] = event.peer.to_canonical().to_string().into();
    }
    if let Some(owner) = owner {
        line["node"] = owner.into();
    }
    if lost_count > 0 {
        line["lost"] = lost_count.into();
    }
    line.to_string()
}

fn describe(change: &Change) -> Value {
    let result = match change.response {
        Some(code) => result_of(change.code, code),
        None => "UNKNOWN".to_owned(),
    };
    let mut fields = fields_of(change);
    let mut has_hidden = mask_secrets(&mut fields);
    let mut line = json!({ "request": name_of(change.code), "result": result, "fields": redacted(&fields) });

    if change.body_bytes > 0 {
        line["bodyBytes"] = change.body_bytes.into();
        match body_of(change) {
            Some(mut body) => {
                has_hidden |= mask_secrets(&mut body);
                line["body"] = redacted(&body);
                if !is_within_limit(&body) {
                    line["truncated"] = true.into();
                }
            }
            None => has_hidden = true,
        }
    }

    if !change.remark.is_empty() {
        line["detail"] = if has_hidden { MASK.into() } else { change.remark.as_str().into() };
    }
    line
}

/// [`RequestCode`] displays only the names of RocketMQ's requests, so this adds those of RaptorMQ's own changes.
fn name_of(code: RequestCode) -> String {
    let name = match code {
        RequestCode::SKIP_MESSAGE => "SKIP_MESSAGE",
        RequestCode::DELETE_CONSUMER_OFFSETS => "DELETE_CONSUMER_OFFSETS",
        RequestCode::PURGE_TOPIC => "PURGE_TOPIC",
        RequestCode::MARK_DEAD_LETTERS => "MARK_DEAD_LETTERS",
        RequestCode::VOID_DAMAGE => "VOID_DAMAGE",
        RequestCode::RESUME_REPLICA => "RESUME_REPLICA",
        RequestCode::DESIGNATE_MASTER => "DESIGNATE_MASTER",
        RequestCode::CHANGE_STANDBY_STATE => "CHANGE_STANDBY_STATE",
        _ => return code.to_string(),
    };
    format!("{name} ({})", code.0)
}

/// The errors of access control 1.0 share their numbers with other errors, so their names depend on the request.
fn result_of(request: RequestCode, response: ResponseCode) -> String {
    let name = match (request, response) {
        (RequestCode::UPDATE_AND_CREATE_ACL_CONFIG, ResponseCode::UPDATE_AND_CREATE_ACL_CONFIG_FAILED) => {
            Some("UPDATE_AND_CREATE_ACL_CONFIG_FAILED")
        }
        (RequestCode::DELETE_ACL_CONFIG, ResponseCode::DELETE_ACL_CONFIG_FAILED) => Some("DELETE_ACL_CONFIG_FAILED"),
        (RequestCode::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, ResponseCode::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG_FAILED) => {
            Some("UPDATE_GLOBAL_WHITE_ADDRS_CONFIG_FAILED")
        }
        _ => response.name(),
    };
    name.map_or_else(|| response.to_string(), str::to_owned)
}

fn fields_of(change: &Change) -> Value {
    // PUT_KV_CONFIG has the name of its value in another field.
    let is_value_secret = change.fields.iter().any(|(name, value)| name == "key" && may_be_secret(value));

    let mut fields = Map::new();
    for (name, value) in change.fields.iter().filter(|(name, _)| !SIGNATURE_FIELDS.contains(&name.as_str())) {
        let shown = if is_value_secret && name == "value" { MASK } else { value };
        fields.insert(name.clone(), shown.into());
    }
    fields.into()
}

fn body_of(change: &Change) -> Option<Value> {
    if change.body.is_empty() {
        return None;
    }

    match change.code {
        RequestCode::UPDATE_BROKER_CONFIG | RequestCode::UPDATE_NAMESRV_CONFIG => settings_of(&change.body),
        RequestCode::AUTH_CREATE_USER | RequestCode::AUTH_UPDATE_USER => user_of(&change.body),
        // These bodies have only groups and numbers.
        RequestCode::UPDATE_COLD_DATA_FLOW_CTR_CONFIG | RequestCode::REMOVE_COLD_DATA_FLOW_CTR_CONFIG => {
            Some(String::from_utf8_lossy(&change.body).into())
        }
        // This body may be a message.
        RequestCode::CONSUME_MESSAGE_DIRECTLY => None,
        _ => parse_value(&change.body).ok().filter(Value::is_object),
    }
}

/// An unknown member is masked, because it may be the password under a wrong name.
fn user_of(body: &[u8]) -> Option<Value> {
    let mut user = parse_value(body).ok()?;
    for (name, value) in user.as_object_mut()? {
        if !matches!(name.as_str(), "username" | "userType" | "userStatus") {
            *value = MASK.into();
        }
    }
    Some(user)
}

/// An unknown key is not shown. It may be a secret key that is misspelled, or the second line of a secret value.
fn settings_of(body: &[u8]) -> Option<Value> {
    let text = Properties::escape(std::str::from_utf8(body).ok()?);
    let properties = Properties::parse(Path::new("the request"), text.as_bytes()).ok()?;

    let mut settings = Map::new();
    for entry in properties.entries {
        if is_declared(&entry.key) {
            settings.insert(entry.key, entry.value.into());
        } else {
            settings.insert("(unknown key)".to_owned(), MASK.into());
        }
    }
    Some(settings.into())
}

/// Masks the secrets in a value. Returns whether the value now contains a mask.
fn mask_secrets(value: &mut Value) -> bool {
    let mut has_mask = *value == MASK;
    match value {
        Value::Array(items) => {
            for item in items {
                has_mask |= mask_secrets(item);
            }
        }
        Value::Object(members) => {
            for (name, member) in members {
                if is_secret(name, member) {
                    *member = MASK.into();
                }
                has_mask |= mask_secrets(member);
            }
        }
        _ => {}
    }
    has_mask
}

fn is_secret(name: &str, value: &Value) -> bool {
    // Like RocketMQ, the servers read a JSON member `pass_word` as `password`.
    may_be_secret(&name.replace(['_', '-', ' '], ""))
        || value.as_str().is_some_and(|text| may_reveal_secret(name, text) || is_url_with_user(text))
}

fn is_url_with_user(text: &str) -> bool {
    text.split_once("://").is_some_and(|(_, rest)| rest.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The line of a request whose error quotes the text `hunter2`.
    fn rejected(code: RequestCode, fields: &[(&str, &str)], body: &str) -> Value {
        describe(&Change {
            code,
            fields: fields.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            body: body.into(),
            body_bytes: body.len(),
            response: Some(ResponseCode::SYSTEM_ERROR),
            remark: "hunter2 is invalid".to_owned(),
        })
    }

    #[test]
    fn no_secret_is_shown_even_if_the_error_quotes_it() {
        let mut lines = vec![
            rejected(RequestCode::UPDATE_AND_CREATE_ACL_CONFIG, &[("secretKey", "hunter2")], ""),
            rejected(RequestCode::PUT_KV_CONFIG, &[("key", "db.password"), ("value", "hunter2")], ""),
            rejected(RequestCode::AUTH_UPDATE_USER, &[], r#"{"passwd":"hunter2"}"#),
            rejected(RequestCode::UPDATE_BROKER_CONFIG, &[], "metricsGrpcExporterTarget=https://a:hunter2@b"),
        ];
        for body in [r#"{"password":"hunter2"}"#, r#"{"Pass_word":["hunter2"]}"#, r#"{"password":"hunter2"#] {
            lines.push(rejected(RequestCode::AUTH_CREATE_USER, &[], body));
        }
        for body in ["haSharedSecrt=hunter2", "haSharedSecret=a\nhunter2", "tieredStoreUrl=s3://a:hunter2@b"] {
            lines.push(rejected(RequestCode::UPDATE_BROKER_CONFIG, &[], body));
        }
        for key in raptormq_config::secret_keys() {
            lines.push(rejected(RequestCode::UPDATE_NAMESRV_CONFIG, &[], &format!("{key}=hunter2")));
        }

        for line in lines {
            assert!(!line.to_string().contains("hunter2"), "{line}");
        }
    }

    #[test]
    fn a_rejected_account_is_not_named_like_an_error_of_pop() {
        let result = result_of(RequestCode::UPDATE_AND_CREATE_ACL_CONFIG, ResponseCode::POLLING_FULL);
        assert_eq!(result, "UPDATE_AND_CREATE_ACL_CONFIG_FAILED");
    }

    #[test]
    fn a_change_without_secrets_is_shown_with_its_error_and_without_its_signature() {
        let line = rejected(RequestCode::UPDATE_BROKER_CONFIG, &[("Signature", "abc")], "deleteWhen=hunter2");
        assert_eq!(line["fields"], json!({}));
        assert_eq!(line["body"], json!({ "deleteWhen": "hunter2" }));
        assert_eq!(line["result"], "SYSTEM_ERROR");
        assert_eq!(line["detail"], "hunter2 is invalid");
    }
}
