//! Two passwords for one user, and two secrets in a server's credentials.

use std::sync::Arc;

use raptormq_auth::{Credentials, LatestUsers, Receiver, Rotation, SealedUsers, UserInfo, UserTable, Users};
use raptormq_protocol::code::RequestCode;
use serde_json::{Value, json};

use crate::binding::{Fields, received, with};

const CODE: RequestCode = RequestCode::REGISTER_BROKER;

fn account(password: &str) -> UserInfo {
    let user_type = Some("Super".to_owned());
    UserInfo { username: "shop".into(), password: Some(password.into()), user_type, user_status: None }
}

fn rotated(old_password_until_ms: i64) -> Users {
    let mut users = Users::default();
    users.create(&account("old")).unwrap();
    let rotation = Rotation { password: "new".into(), old_password: "old".into(), old_password_until_ms };
    users.rotate("shop", &rotation).unwrap();
    users
}

/// Whether the old and the new password are valid.
fn valid(users: &Users) -> [bool; 2] {
    ["old", "new"].map(|password| Credentials::new("shop", password).is_user_of(users))
}

#[test]
fn the_old_password_is_valid_until_its_end_or_the_next_change() {
    assert_eq!(
        [i64::MAX, 1000, 0].map(|until_ms| valid(&rotated(until_ms))),
        [[true, true], [false, true], [false, true]]
    );

    let mut users = rotated(i64::MAX);
    users.update(&account("new")).unwrap();
    assert_eq!(valid(&users), [true, true], "a copy of the user changes nothing");
    users.update(&account("third")).unwrap();
    assert_eq!(valid(&users), [false, false]);
}

#[test]
fn a_rotation_is_stored_as_a_disabled_user_that_a_later_password_outdates() {
    let users = rotated(i64::MAX);
    let mut stored = serde_json::to_value(&users).unwrap();
    assert_eq!(serde_json::from_value::<Users>(stored.clone()).unwrap(), users);

    // Release 1.0.0 rejects any other key.
    for user in stored["users"].as_array().unwrap() {
        let mut keys = Vec::from_iter(user.as_object().unwrap().keys());
        keys.sort();
        assert_eq!(keys, ["password", "policies", "userStatus", "userType", "username"]);
    }
    assert_eq!(stored["users"][1]["userStatus"], "disable");
    let username = stored["users"][1]["username"].as_str().unwrap().to_owned();
    assert!(users.clone().create(&UserInfo { username, ..account("x") }).is_err());

    stored["users"][0]["password"] = "third".into();
    let changed: Users = serde_json::from_value(stored).unwrap();
    assert_eq!((valid(&changed), changed.users().count()), ([false, false], 1));
}

#[test]
fn a_server_with_the_old_password_opens_the_sealed_users_only_until_it_ends() {
    for (until_ms, can_open) in [(i64::MAX, true), (0, false)] {
        let sealed = SealedUsers::new(&UserTable::unrecorded(rotated(until_ms)), &Credentials::new("shop", "new"));
        assert_eq!(sealed.open(Some(&Credentials::new("shop", "old")), &Users::default()).is_some(), can_open);
    }
}

#[test]
fn a_proxy_keeps_the_old_password_that_a_new_broker_lacks_but_not_one_that_has_ended() {
    let table = |users: Users, now_ms| {
        let mut table = UserTable::unrecorded(users);
        table.record_changes(&Users::default(), now_ms);
        Some(Arc::new(table))
    };
    let mut copied = Users::default();
    copied.create(&account("new")).unwrap();

    let latest = LatestUsers::default();
    let mut tables = vec![("a".to_owned(), table(rotated(i64::MAX), 10)), ("b".to_owned(), table(copied.clone(), 30))];
    assert_eq!(valid(&latest.merge(&copied, tables.clone()).unwrap()), [true, true]);
    tables.push(("c".to_owned(), table(rotated(0), 20)));
    assert_eq!(valid(&latest.merge(&copied, tables).unwrap()), [false, true]);
}

fn credentials(secret: &str, old_until: Option<&str>) -> Credentials {
    let old = Value::from(old_until.map(|_| "old"));
    let text =
        json!({ "accessKey": "servers", "secretKey": secret, "oldSecretKey": old, "oldSecretKeyUntil": old_until });
    Credentials::parse_list(&text.to_string()).unwrap().remove(0)
}

fn signed(signer: &Credentials, receiver: Receiver<'_>) -> Fields {
    let fields = vec![("brokerName".to_owned(), "a".to_owned())];
    with(&fields, signer.sign_bound(CODE, receiver, [("brokerName", "a")].into_iter(), b"body"))
}

#[test]
fn servers_in_a_rotation_agree_with_those_before_and_after_it() {
    let during = || credentials("new", Some("2999-01-01T00:00:00Z"));
    let expired = credentials("new", Some("2020-01-01T00:00:00Z"));
    let servers = [credentials("old", None), during(), expired, credentials("other", None)];
    let accepted_by = |fields: &Fields, body, at| {
        servers.each_ref().map(|server| received(CODE, fields, body, |request| server.has_signed(request, at)))
    };

    let at = Receiver::NameServer;
    assert_eq!(accepted_by(&signed(&servers[0], at), "body", at), [true, true, false, false]);
    assert_eq!(accepted_by(&signed(&servers[1], at), "body", at), [true, true, true, false]);
    // The end of the old secret must not cut a broker off from a name server that was not restarted.
    assert_eq!(accepted_by(&signed(&servers[2], at), "body", at), [true, true, true, false]);

    let both = signed(&during(), at);
    assert_eq!(accepted_by(&both, "other body", at), [false; 4]);
    assert_eq!(accepted_by(&with(&both, [("brokerName", "b".to_owned())]), "body", at), [false; 4]);
    assert_eq!(accepted_by(&both, "body", Receiver::AnyBroker), [false; 4]);

    // Brokers have known the new password since before any file has.
    let at = Receiver::Broker("a");
    assert_eq!(accepted_by(&signed(&during(), at), "body", at), [false, true, true, false]);
}

#[test]
fn an_old_secret_needs_a_valid_end() {
    for end in ["", r#","oldSecretKeyUntil":"tomorrow""#] {
        let error =
            Credentials::parse_list(&format!(r#"{{"accessKey":"a","secretKey":"b","oldSecretKey":"hush"{end}}}"#));
        assert!(error.is_err_and(|error| error.contains("oldSecretKeyUntil") && !error.contains("hush")));
    }
}
