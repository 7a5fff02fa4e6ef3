//! What granting and revoking a role makes of a user's entries, and which changes of entries have less effect than they seem to.

use raptormq_auth::RoleChange::{Grant, Revoke};
use raptormq_auth::{AclInfo, ClientRole, RoleChange, RolePlan, UserInfo, Users};

use crate::users::acl;

const SUBJECT: &str = "User:account";
const TRACES: &str = "Custom Allow Topic:RMQ_SYS_TRACE_TOPIC Pub";

struct Account(Users);

impl Account {
    fn with(entries: &[&str]) -> Account {
        let mut users = Users::default();
        users
            .create(&UserInfo { username: "account".into(), password: Some("x".into()), ..UserInfo::default() })
            .unwrap();
        if !entries.is_empty() {
            users.put_acl(&acl(entries)).unwrap();
        }
        Account(users)
    }

    fn acl(&self) -> AclInfo {
        self.0.acl(SUBJECT).unwrap().unwrap_or_default()
    }

    fn plan(&self, change: RoleChange, role: &ClientRole) -> Result<RolePlan, String> {
        role.plan(change, "C", &self.0.user("account").unwrap(), &self.acl()).map_err(|error| error.to_string())
    }

    fn apply(&mut self, plan: &RolePlan) {
        plan.put.iter().for_each(|acl| self.0.put_acl(acl).unwrap());
        plan.delete.iter().for_each(|resource| self.0.delete_acl(SUBJECT, "Custom", Some(resource)).unwrap());
    }

    /// Makes the change, which must leave nothing to do for a second time.
    fn change(&mut self, change: RoleChange, role: &ClientRole) -> RolePlan {
        let plan = self.plan(change, role).unwrap();
        self.apply(&plan);
        let again = self.plan(change, role).unwrap();
        assert!(again.changes.is_empty() && again.put.is_none() && again.delete.is_empty(), "{again:?}");
        plan
    }

    /// In the notation of [`acl`].
    fn entries(&self) -> Vec<String> {
        let mut all = Vec::new();
        for policy in self.acl().policies {
            for entry in policy.entries {
                let words = vec![policy.policy_type.clone(), entry.decision, entry.resource, entry.actions.join(",")];
                all.push([words, entry.source_ips].concat().join(" "));
            }
        }
        all
    }
}

fn producer(topic: &str) -> ClientRole {
    ClientRole::producer(&[topic]).unwrap()
}

fn consumer(topic: &str, group: &str) -> ClientRole {
    ClientRole::consumer(&[topic], Some(group)).unwrap()
}

#[test]
fn roles_add_up_and_shared_entries_go_with_the_last_role() {
    let mut account = Account::with(&[]);
    account.change(Grant, &producer("t"));
    assert_eq!(account.entries(), ["Custom Allow Topic:t Pub", TRACES]);
    account.change(Grant, &consumer("t", "g").with_replies().unwrap());
    assert_eq!(
        account.entries(),
        [
            "Custom Allow Topic:t Pub,Sub,Get",
            TRACES,
            "Custom Allow Group:g Sub,Get",
            "Custom Allow Topic:C_REPLY_TOPIC Pub"
        ]
    );
    assert_eq!(account.change(Revoke, &consumer("t", "g")).still_allowed, None);
    assert_eq!(account.entries(), ["Custom Allow Topic:t Pub", TRACES]);
    assert_eq!(
        account.change(Revoke, &producer("t")).changes,
        ["-Pub on Topic:t", "-Pub on Topic:RMQ_SYS_TRACE_TOPIC"]
    );
    assert_eq!(account.entries(), [""; 0]);
}

#[test]
fn an_entry_keeps_its_other_actions_and_its_source_addresses() {
    let mut account = Account::with(&["Custom Allow Topic:t Create 10.0.0.0/8", "Custom Allow Topic:all All"]);
    let role = ClientRole::producer(&["t", "all", "t"]).unwrap().with_trace_topic(None).unwrap();
    let elsewhere = role.clone().with_source_ips(&["192.0.2.7"]).unwrap();
    assert!(account.plan(Grant, &elsewhere).unwrap_err().contains("has other source addresses"));
    let plan = account.change(Grant, &role);
    assert_eq!(
        plan.warnings,
        ["the Custom entry [Allow Create on Topic:t from 10.0.0.0/8] keeps its source addresses"]
    );
    assert_eq!(account.entries(), ["Custom Allow Topic:t Create,Pub 10.0.0.0/8", "Custom Allow Topic:all All"]);
    assert!(account.plan(Grant, &elsewhere).unwrap_err().contains("has other source addresses"));
    assert_eq!(account.change(Grant, &role.clone().with_source_ips(&["10.1.2.3"]).unwrap()).warnings.len(), 2);
    account.change(Revoke, &role);
    assert_eq!(
        account.entries(),
        ["Custom Allow Topic:t Create 10.0.0.0/8", "Custom Allow Topic:all Sub,Create,Update,Delete,Get,List"]
    );

    let mut account = Account::with(&[]);
    account
        .change(Grant, &producer("t").with_source_ips(&["192.0.2.7"]).unwrap().with_trace_topic(Some("own")).unwrap());
    assert_eq!(account.entries(), ["Custom Allow Topic:t Pub 192.0.2.7", "Custom Allow Topic:own Pub 192.0.2.7"]);
}

#[test]
fn a_revocation_reports_a_second_entry_that_keeps_the_role() {
    for (first, is_kept) in [
        ("Custom Deny Topic:t Sub", true),
        ("Custom Allow Topic:t Pub,Sub 10.0.0.0/8", true),
        ("Custom Allow Topic:t Pub 10.0.0.0/8", false),
    ] {
        let mut account = Account::with(&[first, "Custom Allow Topic:t Pub"]);
        assert_eq!(account.change(Revoke, &producer("t")).still_allowed.is_some(), is_kept, "{first}");
        assert_eq!(account.entries().is_empty(), !is_kept, "{first}");
    }
}

#[test]
fn a_deny_is_reported_and_never_replaced() {
    let mut account = Account::with(&["Custom Deny Group:g Delete"]);
    assert!(
        account
            .plan(Grant, &consumer("t", "g"))
            .unwrap_err()
            .contains("[Deny Delete on Group:g] conflicts with the role")
    );
    account.change(Revoke, &consumer("t", "g"));
    assert_eq!(account.entries(), ["Custom Deny Group:g Delete"]);
    for (denial, warning) in [
        ("Custom Deny Topic:t-secret Pub", "[Deny Pub on Topic:t-secret] still applies"),
        ("Custom Deny Topic:t* All", "takes precedence over the Custom entry [Deny All on Topic:t*], except"),
        ("Default Deny Topic:t-secret All", "takes precedence over the Default entry"),
    ] {
        let warnings = Account::with(&[denial]).change(Grant, &producer("t-*")).warnings;
        assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{warnings:?}");
    }
    assert_eq!(Account::with(&["Custom Deny Topic:t* Sub"]).change(Grant, &producer("t")).warnings, [""; 0]);
}

#[test]
fn a_role_for_every_address_does_not_admit_blocked_addresses() {
    for denial in ["Custom Deny * All 192.0.2.0/24", "Default Deny Topic:t Pub 192.0.2.0/24"] {
        let mut account = Account::with(&[denial]);
        assert!(account.plan(Grant, &producer("t")).unwrap_err().contains("name the source addresses"));
        account.change(Grant, &producer("t").with_source_ips(&["10.0.0.0/8"]).unwrap());
        assert!(account.entries().contains(&"Custom Allow Topic:t Pub 10.0.0.0/8".to_owned()));
    }
}

#[test]
fn a_revocation_leaves_the_only_group_or_topic_of_another_role() {
    for (topic, group, removed) in [("u", "g", "-Sub,Get on Topic:t"), ("t", "h", "-Sub,Get on Group:g")] {
        let mut account = Account::with(&[]);
        account.change(Grant, &consumer(topic, group));
        let before = account.entries();
        account.change(Grant, &consumer("t", "g"));
        let plan = account.change(Revoke, &consumer("t", "g"));
        assert_eq!((plan.changes, plan.still_allowed), (vec![removed.to_owned()], None));
        assert!(matches!(&plan.warnings[..], [only] if only.contains("stays for another")), "{:?}", plan.warnings);
        assert_eq!(account.entries(), before);
        account.change(Revoke, &consumer(topic, group));
        assert_eq!(account.entries(), [""; 0]);
    }
    // The group does not stay where the topic remains allowed, or where it is revoked alone.
    let group_alone = ClientRole::consumer(&[""; 0], Some("g")).unwrap();
    for (topics, role) in [("Default Allow Topic:* Sub", consumer("t", "g")), ("Custom Allow Topic:u Sub", group_alone)]
    {
        let mut account = Account::with(&[topics, "Custom Allow Group:g Sub"]);
        account.change(Revoke, &role);
        assert_eq!(account.entries(), [topics]);
    }
}

#[test]
fn a_revocation_names_what_still_allows_the_role() {
    let left = |entries: &[&str], role: ClientRole| Account::with(entries).change(Revoke, &role).still_allowed;
    assert!(left(&["Default Allow Topic:* Pub"], producer("t")).unwrap().contains("[Allow Pub on Topic:*]"));
    assert!(left(&["Custom Allow * All", "Custom Deny Topic:t Pub 10.0.0.1"], producer("t")).is_some());
    assert_eq!(left(&["Custom Allow * All", "Custom Deny Topic:t Pub"], producer("t")), None);
    assert_eq!(left(&["Custom Allow Group:* Sub", "Custom Allow Topic:t Sub"], consumer("t", "g")), None);

    let mut account = Account::with(&["Custom Allow Topic:t-1 Sub", "Custom Allow Group:g Sub"]);
    assert_eq!(
        account.change(Revoke, &consumer("t-*", "g")).warnings,
        ["no group is left to consume Topic:t-1", "the Custom entry [Allow Sub on Topic:t-1] still applies"]
    );
    let promotion = UserInfo { username: "account".into(), user_type: Some("Super".into()), ..UserInfo::default() };
    account.0.update(&promotion).unwrap();
    assert!(account.change(Revoke, &producer("t")).still_allowed.unwrap().contains("Super"));
}

#[test]
fn a_slave_that_is_behind_gets_the_entries_of_its_master() {
    let (mut master, mut slave) = (Account::with(&["Custom Allow Topic:t Pub"]), Account::with(&[]));
    let plan = master.change(Grant, &consumer("t", "g"));
    slave.apply(&plan.for_slave(&slave.acl()).unwrap());
    assert_eq!(slave.entries(), master.entries());
    assert!(plan.for_slave(&Account::with(&["Custom Deny Topic:t Sub"]).acl()).is_err());
}

#[test]
fn only_a_group_may_have_a_dot_in_its_name() {
    let check = |topic, group| ClientRole::named("consumer", &[topic], Some(group)).and_then(|role| role.check(Grant));
    assert!(check("t", "x.y").is_ok());
    assert!(check("t", "x..y").is_err());
    assert!(check("x.y", "g").is_err());
}

#[test]
fn an_invalid_role_is_rejected() {
    for (role, topics, group, reason) in [
        ("admin", &["t"][..], None, "expected producer or consumer"),
        ("producer", &["t"], Some("g"), "omit the group"),
        ("producer", &[], None, "at least one topic"),
        ("producer", &["a*b"], None, "* only at the end"),
        ("producer", &["Topic:t"], None, "is invalid"),
        ("consumer", &["t"], None, "needs a group"),
        ("consumer", &["t"], Some(""), "is invalid"),
        ("consumer", &["%RETRY%g"], Some("g"), "is a retry topic"),
    ] {
        let error = ClientRole::named(role, topics, group).and_then(|role| role.check(Grant)).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert!(producer("t").with_replies().is_err() && producer("t").with_source_ips(&["10.0.0.300"]).is_err());
}

#[test]
fn a_change_with_less_effect_than_it_seems_to_have_is_pointed_out() {
    let known = acl(&["Default Allow Topic:* Pub,Sub", "Default Deny Topic:t All", "Custom Allow Topic:t Pub"]);
    assert!(known.check_deletion("", "topic:*").unwrap_err().to_string().contains("--policyType Default"));
    assert_eq!(known.check_deletion("Default", "Topic:*"), Ok(None));
    assert!(known.check_deletion("Custom", "Topic:t").unwrap().unwrap().ends_with("remains"));
    assert!(known.check_deletion("Custom", "Topic:u").unwrap().unwrap().starts_with("nothing to delete"));
    for (entry, count) in [
        ("Custom Allow Topic:* Sub", 1),
        ("Custom Deny Topic:* All", 0),
        ("Default Allow Topic:* Sub", 0),
        ("Custom Deny Topic:%RETRY%g Sub", 1),
        ("Custom Deny Topic:a*b Sub", 1),
        ("Custom Deny Topic:a，Topic:b Sub", 1),
        ("Custom Deny Topic:a;Topic:b Sub", 1),
        ("Custom Deny Group:\u{a0}g Sub", 1),
        ("Custom Deny Topic:%LMQ%$parent$name Sub", 1),
        ("Custom Deny Topic:%LMQ%devices:客厅 Sub", 0),
        ("Custom Allow Topic:t Get,Update", 1),
        ("Custom Allow Topic:t Pub,Get", 0),
    ] {
        assert_eq!(known.check_addition(&acl(&[entry])).len(), count, "{entry}");
    }
}
