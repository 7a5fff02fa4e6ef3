//! Which entry decides, which policies and files are rejected, signatures of gRPC calls, and accounts that become users.

use std::sync::{Arc, LazyLock};

use raptormq_auth::{
    AccessError, AclInfo, Authority, Checking, Origin, PlainAcl, PolicyEntryInfo, PolicyInfo, Principal, UserInfo,
    Users, Want,
};
use raptormq_config::AuthConfig;
use raptormq_testkit::grpc_signature;

static DATE: LazyLock<String> = LazyLock::new(|| grpc_signature::date(0));
static SIGNATURE: LazyLock<String> = LazyLock::new(|| grpc_signature::signature(&DATE, "12345678"));

/// Entries of the user `account`, each as `TYPE DECISION RESOURCE ACTION,… SOURCE …`.
pub(crate) fn acl(entries: &[&str]) -> AclInfo {
    let policies = entries.iter().map(|entry| {
        let mut words = entry.split(' ').map(String::from);
        let [policy_type, decision, resource, actions] = std::array::from_fn(|_| words.next().unwrap());
        let actions = actions.split(',').map(String::from).collect();
        PolicyInfo {
            policy_type,
            entries: vec![PolicyEntryInfo { resource, actions, source_ips: words.collect(), decision }],
        }
    });
    AclInfo { subject: "User:account".into(), policies: policies.collect() }
}

fn users(entries: &[&str]) -> Users {
    let mut users = Users::default();
    users
        .create(&UserInfo { username: "account".into(), password: Some("12345678".into()), ..UserInfo::default() })
        .unwrap();
    users.put_acl(&acl(entries)).unwrap();
    users
}

fn authority(users: Users) -> Authority {
    Authority::Users(
        Arc::new(users),
        Arc::new(Checking::new(&AuthConfig { authorization_enabled: true, ..AuthConfig::default() })),
    )
}

fn origin(peer: &str, client: &str) -> Origin {
    Origin { peer: peer.parse().unwrap(), client: client.parse().unwrap() }
}

fn call(authority: &Authority, credential: &str, signature: &str, from: Origin) -> Result<Principal, AccessError> {
    let header = format!("MQv2-HMAC-SHA1 Credential={credential}, SignedHeaders=x-mq-date-time, Signature={signature}");
    authority.caller("SendMessageRequest", Some(&header), Some(&DATE), from)
}

fn may(authority: &Authority, want: Want<'_>) -> bool {
    call(authority, "account", &SIGNATURE, origin("::1", "::1")).unwrap().may(want).is_ok()
}

#[test]
fn the_narrowest_entry_decides_in_whatever_order_they_were_made() {
    let mut entries = [
        "Custom Deny Topic:order-1 All",
        "Custom Allow Topic:order All",
        "Custom Allow Topic:order-* All",
        "Custom Deny Topic:order* All",
        "Custom Allow Topic:* Pub",
        "Custom Deny * All",
        "Default Deny Topic:bill All",
    ];
    for _ in 0..entries.len() {
        entries.rotate_left(1);
        let authority = authority(users(&entries));
        let allowed = ["order-1", "order", "order-77", "orders", "bill", "Orders"]
            .map(|topic| may(&authority, Want::publish(topic)));
        assert_eq!(allowed, [false, true, true, false, true, true], "{entries:?}");
        assert!(
            ![Want::subscribe("bill"), Want::group("order"), Want::publish("%RETRY%g")]
                .iter()
                .any(|want| may(&authority, *want))
        );
    }
}

#[test]
fn initial_entries_for_one_resource_are_all_kept_and_an_update_replaces_the_first() {
    let mut kept = users(&["Custom Deny Topic:t Get", "Custom Allow Topic:t All"]);
    kept.put_acl(&acl(&["Custom Deny Topic:t Pub"])).unwrap();
    assert_eq!(kept, users(&["Custom Deny Topic:t Pub", "Custom Allow Topic:t All"]));
    let authority = authority(kept);
    assert_eq!([Want::publish("t"), Want::subscribe("t")].map(|want| may(&authority, want)), [false, true]);
}

#[test]
fn a_copy_keeps_all_entries_for_one_resource_whatever_the_user_had() {
    let source = ["Custom Deny Topic:t Pub", "Custom Allow Topic:t All"];
    for earlier in [&source[..], &source[..1], &source[1..]] {
        let mut copy = users(earlier);
        copy.put_acl(&acl(&source)).unwrap();
        assert_eq!(copy, users(&source), "{earlier:?}");
    }
}

#[test]
fn source_addresses_must_hold_for_the_peer_and_for_the_client_that_it_names() {
    let authority = authority(users(&["Custom Allow Topic:t Pub 10.0.0.9/8 fd00::/16 192.0.2.1"]));
    for (peer, client, is_allowed) in [
        ("10.1.2.3", "10.1.2.3", true),
        ("::ffff:192.0.2.1", "fd00::7", true),
        ("192.0.2.2", "10.1.2.3", false),
        ("10.1.2.3", "fd01::7", false),
    ] {
        let who = call(&authority, "account", &SIGNATURE, origin(peer, client)).unwrap();
        assert_eq!(who.may(Want::publish("t")).is_ok(), is_allowed, "{peer} {client}");
    }
}

#[test]
fn a_policy_that_is_not_understood_changes_nothing() {
    let before = users(&["Custom Allow Topic:t Pub"]);
    let mut after = before.clone();
    for (bad, named) in [
        ("Custom Deny Topic:u Sub,Publish", "Publish"),
        ("Custom Deny Topics:u Pub", "Topics:u"),
        ("Custom Deny Topic: Pub", "Topic:NAME"),
        ("Custom Allow Topic:*test* Pub", "all of Topic:*."),
        ("Custom Allow Group:pay*-dev* Sub", "all of Group:pay*."),
        ("Custom Never Topic:u Pub", "Allow or Deny"),
        ("Special Deny Topic:u Pub", "Special"),
        ("Custom Deny Topic:u Pub 10.0.0.0/33", "/33"),
    ] {
        let error = after.put_acl(&acl(&["Custom Deny Topic:t Pub", bad])).unwrap_err().to_string();
        assert!(error.contains(named), "{error}");
    }
    assert!(after.delete_acl("User:account", "", Some("t")).is_err());
    assert_eq!(after, before);
}

#[test]
fn a_file_is_read_whole_or_not_at_all_and_no_error_has_a_password() {
    const FILE: &str = r#"{"users":[{"username":"account","password":"12345678","userType":"Normal","userStatus":"enable","policies":[{"policyType":"Custom","resource":"Topic:t*","actions":["Pub"],"sourceIps":["10.0.0.1"],"decision":"Allow"}]}]}"#;
    let users = users(&["Custom Allow Topic:t* Pub 10.0.0.1"]);
    assert_eq!(serde_json::to_string(&users).unwrap(), FILE);
    assert_eq!(serde_json::from_str::<Users>(FILE).unwrap(), users);
    let slips = [("sourceIps", "sourceIp"), ("enable", "disabled"), ("\"12345678\"", "12345678"), ("12345678", "")];
    let cut = (0..FILE.len()).map(|length| FILE[..length].to_owned());
    for text in cut.chain(slips.map(|(right, wrong)| FILE.replace(right, wrong))) {
        assert!(!serde_json::from_str::<Users>(&text).unwrap_err().to_string().contains("1234"), "{text}");
    }
    assert!(!format!("{users:?}").contains("1234"));
}

#[test]
fn a_remoting_signature_does_not_pass_as_a_grpc_one() {
    use base64::Engine as _;
    let [_, (_, signature)] = raptormq_auth::Credentials::new("account", "12345678").sign(std::iter::empty(), b"");
    let bytes = base64::engine::general_purpose::STANDARD.decode(signature).unwrap();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let header = format!("MQv2-HMAC-SHA1 Credential=account, Signature={hex}");
    let result = authority(users(&["Custom Allow * Pub"])).caller(
        "SendMessageRequest",
        Some(&header),
        Some("account"),
        origin("::1", "::1"),
    );
    assert!(result.unwrap_err().to_string().starts_with("x-mq-date-time must be a date"));
}

#[test]
fn grpc_calls_are_authenticated_by_the_signature_of_their_date() {
    let (authority, from) = (authority(users(&["Custom Allow * All"])), origin("::1", "::1"));
    assert_eq!(call(&authority, "account//Rocketmq", &SIGNATURE.to_uppercase(), from).unwrap().name(), Some("account"));
    let refusal = |credential, signature| call(&authority, credential, signature, from).unwrap_err().to_string();
    for wrong in (0..SIGNATURE.len()).map(|length| &SIGNATURE[..length]).chain(["aé1"]) {
        assert_eq!(refusal("account", wrong), "check signature failed.");
    }
    assert_eq!(refusal("", &SIGNATURE), "username cannot be null.");
    assert_eq!(refusal("other", &SIGNATURE), "User:other is not found.");
    assert!(authority.caller("SendMessageRequest", None, None, from).is_err());
}

#[test]
fn a_migrated_account_may_send_and_consume_exactly_what_it_could() {
    const WORDS: [&str; 4] = ["DENY", "PUB", "SUB", "PUB|SUB"];
    let home = tempfile::tempdir().unwrap();
    for (default, listed) in WORDS.into_iter().flat_map(|default| WORDS.map(|listed| (default, listed))) {
        let file = format!(
            "accounts:\n- accessKey: account\n  secretKey: 12345678\n  defaultTopicPerm: {default}\n  defaultGroupPerm: {default}\n  \
             topicPerms: [a={listed}, b*={listed}]\n  groupPerms: [a={listed}]\n"
        );
        std::fs::write(home.path().join("acl.yml"), file).unwrap();
        let rules = Arc::clone(&PlainAcl::open(home.path(), "acl.yml".as_ref(), 0).unwrap().rules());
        let (new, old) = (authority(Users::of_accounts(&rules)), Authority::Accounts(rules));
        for want in ["a", "b", "%RETRY%a"]
            .into_iter()
            .flat_map(|name| [Want::publish(name), Want::subscribe(name), Want::group(name)])
        {
            assert_eq!(may(&new, want), may(&old, want), "{default} {listed} {want:?}");
        }
    }
}

#[test]
fn a_grpc_signature_expires_after_a_day() {
    let authority = authority(users(&["Custom Allow * All"]));
    for (hours, is_valid) in [(-23, true), (14, true), (-25, false), (25, false), (-24_000, false)] {
        let date = grpc_signature::date(hours);
        let header = grpc_signature::authorization(&date, "account", "12345678");
        let result = authority.caller("SendMessageRequest", Some(&header), Some(&date), origin("::1", "::1"));
        assert_eq!(result.as_ref().is_err_and(|error| error.to_string().contains("expired")), !is_valid, "{result:?}");
    }
}

#[test]
fn a_sample_account_works_only_from_this_machine() {
    let home = tempfile::tempdir().unwrap();
    let account = |name| format!("- accessKey: {name}\n  secretKey: 12345678\n  admin: true\n");
    let file = format!("accounts:\n{}", ["rocketmq2", "RocketMQ", "account"].map(account).concat());
    std::fs::write(home.path().join("acl.yml"), file).unwrap();
    let rules = Arc::clone(&PlainAcl::open(home.path(), "acl.yml".as_ref(), 0).unwrap().rules());

    for authority in [authority(Users::of_accounts(&rules)), Authority::Accounts(rules)] {
        for (name, peer, client, is_accepted) in [
            ("rocketmq2", "127.0.0.1", "127.0.0.1", true),
            ("rocketmq2", "192.0.2.77", "192.0.2.77", false),
            ("RocketMQ", "192.0.2.77", "127.0.0.1", false),
            ("RocketMQ", "127.0.0.1", "192.0.2.77", false),
            ("account", "192.0.2.77", "192.0.2.77", true),
        ] {
            assert_eq!(call(&authority, name, &SIGNATURE, origin(peer, client)).is_ok(), is_accepted, "{name} {peer}");
        }
    }
}

#[test]
fn only_an_old_user_without_a_policy_keeps_its_access() {
    let by_default = |users: &Users| {
        let mut checking = Checking::new(&AuthConfig { authorization_enabled: true, ..AuthConfig::default() });
        checking.honors_exemptions = true;
        // Through the file, as after a restart.
        let users = serde_json::from_str(&serde_json::to_string(users).unwrap()).unwrap();
        may(&Authority::Users(Arc::new(users), Arc::new(checking)), Want::publish("T"))
    };
    let file = r#"{"users":[{"username":"account","password":"12345678","userType":"Normal","userStatus":"enable","policies":[]}]}"#;
    let old: Users = serde_json::from_str(file).unwrap();
    assert!(by_default(&old));
    assert!(!may(&authority(old.clone()), Want::publish("T")), "the key is written");

    let mut granted = old.clone();
    granted.put_acl(&acl(&["Custom Allow Topic:other Pub"])).unwrap();
    assert!(!by_default(&granted));
    granted.delete_acl("User:account", "", None).unwrap();
    assert!(!by_default(&granted));

    let mut revoked = old.clone();
    revoked.delete_acl("User:account", "", None).unwrap();
    assert!(!by_default(&revoked));

    let mut new = Users::default();
    new.create(&old.user("account").unwrap()).unwrap();
    assert!(!by_default(&new));
    assert!(new.acl("User:account").unwrap().is_none());
}
