//! The users that result from brokers which have missed different changes.

use std::sync::Arc;

use raptormq_auth::{LatestUsers, UserInfo, UserTable, Users};

use crate::users::acl;

fn account(password: &str) -> UserInfo {
    UserInfo { username: "account".into(), password: Some(password.into()), ..UserInfo::default() }
}

/// A table after changes of the form `TIME VERB ARGUMENT`.
fn table(changes: &[&str]) -> UserTable {
    let mut table = UserTable::default();
    for change in changes {
        let before = table.users.clone();
        let words: Vec<_> = change.split(' ').collect();
        match words[1..] {
            ["create", password] => table.users.create(&account(password)).unwrap(),
            ["update", password] => table.users.update(&account(password)).unwrap(),
            ["disable"] => {
                table.users.update(&UserInfo { user_status: Some("disable".into()), ..account("") }).unwrap()
            }
            ["grant", resource] => table.users.put_acl(&acl(&[&format!("Custom Allow {resource} Pub")])).unwrap(),
            ["revoke", resource] => table.users.delete_acl("User:account", "Custom", Some(resource)).unwrap(),
            _ => table.users.delete("account"),
        }
        table.record_changes(&before, words[0].parse().unwrap());
    }
    table
}

/// The first table is the source.
fn merge(latest: &LatestUsers, tables: &[(&str, &UserTable)]) -> Users {
    let responses = tables.iter().map(|(name, table)| ((*name).to_owned(), Some(Arc::new((*table).clone()))));
    latest.merge(&tables[0].1.users, responses.collect()).unwrap()
}

#[test]
fn the_result_is_that_of_a_broker_which_has_missed_nothing() {
    let cases: [(&[&str], &[&str]); 8] = [
        (&["30 delete"], &[]),
        (&["30 delete"], &["40 grant Topic:b"]),
        (&["30 delete"], &["40 update new"]),
        (&["30 disable", "40 update new"], &["41 update new"]),
        (&["5 delete"], &[]),
        (&["30 delete", "40 create new"], &[]),
        (&["30 update new", "40 grant Topic:b"], &["41 grant Topic:b"]),
        (&["30 revoke Topic:a", "40 grant Topic:b"], &["41 grant Topic:b"]),
    ];
    for (all, some) in cases {
        let [current, stale] = [all, some].map(|last| table(&[&["10 create old", "20 grant Topic:a"], last].concat()));
        for [one, other] in [["a", "b"], ["b", "a"]] {
            let latest = LatestUsers::default();
            assert_eq!(merge(&latest, &[(other, &stale), (one, &current)]), current.users, "{all:?}");
            assert_eq!(merge(&latest, &[(other, &stale)]), current.users, "while it is down: {all:?}");
        }
    }
}

#[test]
fn a_new_broker_takes_nothing_away() {
    let upgraded = UserTable::unrecorded(table(&["10 create changed", "20 grant Topic:a"]).users);
    let of_settings = UserTable { users: table(&["30 create initial"]).users, ..UserTable::default() };
    for new in [UserTable::default(), of_settings, table(&["30 create changed"])] {
        assert_eq!(merge(&LatestUsers::default(), &[("b", &upgraded), ("a", &new), ("c", &new)]), upgraded.users);
    }
}

#[test]
fn an_upgrade_restores_nothing_that_the_source_has_removed() {
    let stale = UserTable::unrecorded(table(&["10 create old", "20 grant Topic:a"]).users);
    for source in [UserTable::default(), UserTable::unrecorded(table(&["10 create new"]).users)] {
        assert_eq!(merge(&LatestUsers::default(), &[("a", &source), ("b", &stale)]), source.users);
    }
}

#[test]
fn a_broker_without_revisions_prevents_a_merge() {
    assert_eq!(
        LatestUsers::default().merge(&Users::default(), vec![("a".into(), Some(Arc::default())), ("b".into(), None)]),
        None
    );
}

#[test]
fn the_oldest_revisions_are_dropped() {
    let mut table = UserTable::default();
    for (letter, now_ms) in [("x", 10), ("y", 20)] {
        let mut before = Users::default();
        before.create(&UserInfo { username: letter.repeat(3 << 20), ..account("secret") }).unwrap();
        table.record_changes(&before, now_ms);
    }
    let text = serde_json::to_string(&table.revisions).unwrap();
    assert!(!text.contains('x') && text.contains('y'));
}
