//! Users and rules against what RFC 7677 and Apache Kafka's authorizer say, and two nodes over one metadata store.

mod scale;

use std::num::NonZeroU32;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thetis_meta::MemoryStore;
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::testing::eventually;

use super::*;
use crate::scram::{Client, Exchange, ScramError};

fn store() -> Arc<dyn MetaStore> {
    Arc::new(MemoryStore::new(Arc::new(ManualClock::default())))
}

fn open(meta: &Arc<dyn MetaStore>, settings: Settings) -> Arc<Access> {
    Access::open(meta.clone(), Arc::new(SeededEntropy::new(7)), settings).unwrap()
}

fn rule(text: &str) -> Rule {
    let words: Vec<&str> = text.split(' ').collect();
    let [permission, principal, operation, pattern, name] = words[..] else { panic!("{text}") };
    let word = |word: &str| format!("{word:?}");
    Rule {
        resource: Resource::Topic,
        pattern: serde_json::from_str(&word(pattern)).unwrap(),
        name: name.to_owned(),
        principal: principal.to_owned(),
        host: ANY_NAME.to_owned(),
        operation: serde_json::from_str(&word(operation)).unwrap(),
        permission: serde_json::from_str(&word(permission)).unwrap(),
    }
}

fn ruled(rules: &[&str], settings: Settings) -> Arc<Access> {
    let access = open(&store(), Settings { obeys_rules: true, ..settings });
    access.change(rules.iter().map(|text| Change::AddRule(rule(text))).collect()).unwrap();
    access
}

fn logs_in(access: &Access, user: &str, password: &str) -> bool {
    let login = Login { access, protocol: rights::Protocol::Text, host: "::1", method: "password" };
    login.check_password_blocking(user, password).is_ok()
}

#[test]
fn a_rule_for_a_group_is_refused_while_old_nodes_would_ignore_it() {
    let settings = Settings { has_old_nodes: Some(Arc::new(|| true)), ..Settings::default() };
    let access = ruled(&["deny User:a read literal t"], settings);
    for text in ["deny Group:a read literal t", "allow User:Group:a read literal t"] {
        let add = || vec![Change::AddRule(rule(text))];
        assert!(access.change(add()).unwrap_err().to_string().contains("cluster upgrade"));
        access.copy(add()).unwrap();
        access.change(add()).unwrap();
        access.change(vec![Change::RemoveRule(rule(text))]).unwrap();
    }
}

#[test]
fn a_denial_that_would_never_apply_is_not_stored() {
    let topic_of = |name: &str| name.starts_with('t').then(|| "t".to_owned());
    let access = ruled(&[], Settings { topic_of: Some(Arc::new(topic_of)), ..Settings::default() });
    let deny = |name: &str| rule(&format!("deny User:a read literal {name}"));
    let names =
        ["t-partition-0", "later-partition-0", "public/default/t", "persistent://public/default/t"];
    let hosts = ["10.0.0.0/8", "0.0.0.0"].map(|it| Rule { host: it.to_owned(), ..deny("t") });
    let others = ["deny user:a read literal t", "deny User:a read prefixed t-partition-"].map(rule);
    for wrong in names.map(deny).into_iter().chain(hosts).chain(others) {
        assert!(access.change(vec![Change::AddRule(wrong.clone())]).is_err(), "{wrong}");
    }
    assert_eq!(access.state().rules.iter().len(), 0);
    access.change(["t", "u-partition-keys"].map(deny).map(Change::AddRule).into()).unwrap();
}

#[test]
fn a_star_behind_a_namespace_is_refused() {
    let access = ruled(&[], Settings { topic_of: Some(Arc::new(|_| None)), ..Settings::default() });
    let wrong = Change::AddRule(rule("deny User:a read literal shop/eu/*"));
    assert!(access.change(vec![wrong]).unwrap_err().to_string().contains("the prefix shop/eu/"));
    assert!(rule("allow User:a read literal public/default/*").check_effect().is_err());
    let spaced = Rule { principal: "User: a".into(), ..rule("deny User:a read literal pay") };
    for idle in [rule("deny User:a read literal pay*"), rule("deny User:a read prefixed *"), spaced]
    {
        assert!(access.change(vec![Change::AddRule(idle)]).is_err());
    }
}

#[test]
fn a_password_is_checked_against_the_credential_that_was_set_last() {
    let access = open(&store(), Settings::default());
    let login = Login { access: &access, protocol: rights::Protocol::Text, host: "", method: "" };
    let mut passwords = ["first", "second", "third", "fourth"].into_iter();
    for mechanism in [Mechanism::ALL, Mechanism::ALL].concat() {
        let (password, present) =
            (passwords.next().unwrap(), access.state().users.get("a").cloned());
        let new = Credential::new(mechanism, password, &SeededEntropy::new(1));
        let new = new.newer_than(present.iter().flat_map(|it| it.values()));
        access.change(vec![Change::AddCredential("a".into(), new)]).unwrap();
        assert!(login.by_password("a", password), "{password}");
    }
    assert!(!login.by_password("a", "third"));
}

/// The example of RFC 7677, section 3.
#[test]
fn both_sides_say_what_the_standard_has_them_say() {
    let mechanism = Mechanism::Sha256;
    let salt = vec![91, 109, 153, 104, 157, 18, 53, 142, 236, 160, 75, 20, 18, 54, 250, 129];
    let iterations = NonZeroU32::new(4096).unwrap();
    let salted = mechanism.salted("pencil", &salt, iterations);
    let credential = Credential::of_salted(mechanism, &salted, salt, iterations);
    let (client, first) = Client::new(mechanism, "user", "pencil", "rOprNGfwEbeRWgbNEkqO");
    assert_eq!(first, "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
    let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let (exchange, answer) = Exchange::begin(first.as_bytes(), nonce, |user| {
        assert_eq!(user, "user");
        Some(credential)
    })
    .unwrap();
    assert_eq!(answer, format!("r=rOprNGfwEbeRWgbNEkqO{nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"));
    let (proof, last) = client.prove(answer.as_bytes()).unwrap();
    assert!(last.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="), "{last}");
    let (user, signature) = exchange.finish(last.as_bytes()).unwrap();
    assert_eq!(user, "user");
    assert_eq!(signature, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    proof.check(signature.as_bytes()).unwrap();
}

/// librdkafka before 2.6.1 repeats its nonce in front of the server's, and was refused.
#[test]
fn the_last_message_has_to_end_with_the_nonce_of_its_exchange() {
    let credential = Credential::new(Mechanism::Sha256, "secret", &SeededEntropy::new(1));
    let exchange = |password, nonce: &str| {
        let first = "n=alice,r=abc";
        let find = |_: &str| Some(credential.clone());
        let (exchange, answer) =
            Exchange::begin(format!("n,,{first}").as_bytes(), "xyz", find).unwrap();
        let Credential { mechanism, salt, iterations, .. } = &credential;
        let key = mechanism.hmac(&mechanism.salted(password, salt, *iterations), b"Client Key");
        let last = format!("c=biws,r={nonce}");
        let said = format!("{first},{answer},{last}");
        let signature = mechanism.hmac(mechanism.digest(key.as_ref()).as_ref(), said.as_bytes());
        let proof = key.as_ref().iter().zip(signature.as_ref()).map(|(one, other)| one ^ other);
        let proof = STANDARD.encode(proof.collect::<Vec<u8>>());
        exchange.finish(format!("{last},p={proof}").as_bytes()).map(|(user, _)| user)
    };
    assert_eq!(exchange("secret", "abcabcxyz").unwrap(), "alice");
    assert_eq!(exchange("guess", "abcabcxyz"), Err(ScramError::Denied));
    assert_eq!(exchange("secret", "abcabc"), Err(ScramError::Malformed));
}

#[test]
fn only_the_right_password_is_taken() {
    let access = open(&store(), Settings::default());
    let entropy = SeededEntropy::new(1);
    let add = |mechanism| {
        Change::AddCredential("a,b=c".into(), Credential::new(mechanism, "secret", &entropy))
    };
    access.change(Mechanism::ALL.map(add).into()).unwrap();
    assert!(logs_in(&access, "a,b=c", "secret"));
    assert!(!logs_in(&access, "a,b=c", "Secret"));
    assert!(!logs_in(&access, "somebody", "secret"));
    for mechanism in Mechanism::ALL {
        let exchange = |password| {
            let (client, first) = Client::new(mechanism, "a,b=c", password, "n");
            let find = |user: &str| access.credential(user, mechanism);
            let (exchange, answer) = Exchange::begin(first.as_bytes(), "m", find).unwrap();
            exchange.finish(client.prove(answer.as_bytes()).unwrap().1.as_bytes())
        };
        assert_eq!(exchange("secret").unwrap().0, "a,b=c");
        assert_eq!(exchange("guess"), Err(ScramError::Denied));
    }
    for bad in
        ["", "n,,", "n,,n=a", "p=tls-unique,,n=a,r=b", "n,,n=a=2,r=b", "\u{0}", "n,a=x,n=a,r=b"]
    {
        assert!(Exchange::begin(bad.as_bytes(), "m", |_| None).is_err(), "{bad}");
    }
}

#[test]
fn rules_mean_what_they_mean_to_apache_kafka() {
    let access = ruled(
        &[
            "allow User:reader read literal orders",
            "allow User:writer write prefixed or",
            "deny User:writer write literal orphans",
            "allow User:* describe literal *",
            "allow User:all all literal *",
            "deny User:all delete prefixed ord",
            "allow User:admin alter-configs literal orders",
        ],
        Settings::default(),
    );
    let may = |user: &str, operation, name: &str| {
        Caller::new(&access, user, "127.0.0.1".into()).may(operation, Resource::Topic, name)
    };
    assert!(may("reader", Operation::Read, "orders"));
    assert!(!may("reader", Operation::Write, "orders"));
    assert!(!may("reader", Operation::Read, "order"));
    assert!(may("writer", Operation::Write, "orders"));
    assert!(!may("writer", Operation::Write, "orphans"));
    assert!(!may("writer", Operation::Write, "o"));
    // A rule that denies writing says nothing of looking.
    assert!(may("writer", Operation::Describe, "orphans"));
    assert!(may("nobody", Operation::Describe, "anything"));
    assert!(may("all", Operation::Delete, "returns") && !may("all", Operation::Delete, "orders"));
    assert!(may("admin", Operation::DescribeConfigs, "orders"));
    assert!(!may("all", Operation::Describe, "x") || may("all", Operation::Read, "x"));
    let any = |user: &str| {
        let caller = Caller::new(&access, user, "127.0.0.1".into());
        caller.may_with_any(Operation::Write, Resource::Topic)
    };
    assert!(any("writer") && any("all") && !any("reader"));
}

#[test]
fn rescued_records_keep_the_restrictions_of_their_topic() {
    let rules = [
        "allow User:denied read literal *",
        "deny User:denied read literal pay",
        "allow User:denied read literal pay.rescued",
        "allow User:prefix read prefixed pay.",
        "allow User:named read literal pay.rescued",
        "allow User:both read prefixed pay",
    ];
    for allows_without_rules in [false, true] {
        let access = ruled(&rules, Settings { allows_without_rules, ..Settings::default() });
        let may = |user: &&str| {
            let caller = Caller::new(&access, user, String::new());
            caller.may(Operation::Read, Resource::Topic, "pay.rescued")
        };
        let users = ["denied", "prefix", "named", "both", "other"];
        assert_eq!(Vec::from_iter(users.into_iter().filter(may)), ["named", "both"]);
    }
}

#[test]
fn a_quota_for_a_group_is_refused() {
    let entity = Entity { user: Some(Who::Named("Group:staff".into())), client_id: None };
    let change = Change::SetQuota(entity, Limit::Produced, 1.0);
    let error = ruled(&[], Settings::default()).change(vec![change]).unwrap_err();
    assert!(error.to_string().contains("name a user"), "{error}");
}

#[test]
fn what_no_rule_is_about_is_for_everybody_or_nobody() {
    let rules = ["allow User:a read literal t"];
    for allows_without_rules in [false, true] {
        let access = ruled(&rules, Settings { allows_without_rules, ..Settings::default() });
        let caller = Caller::new(&access, "b", String::new());
        assert_eq!(caller.may(Operation::Read, Resource::Topic, "u"), allows_without_rules);
        assert!(!caller.may(Operation::Read, Resource::Topic, "t"));
    }
}

#[test]
fn a_change_holds_at_once_here_and_soon_on_other_nodes() {
    let meta = store();
    let settings = || Settings { obeys_rules: true, ..Settings::default() };
    let (here, there) = (open(&meta, settings()), open(&meta, settings()));
    there.follow();
    let (near, far) =
        (Caller::new(&here, "a", String::new()), Caller::new(&there, "a", String::new()));
    let may = |caller: &Caller| caller.may(Operation::Read, Resource::Topic, "t");
    let added = rule("allow User:a read literal t");
    for (change, expected) in
        [(Change::AddRule(added.clone()), true), (Change::RemoveRule(added), false)]
    {
        here.change(vec![change]).unwrap();
        assert_eq!(may(&near), expected);
        eventually("the other node has the change", || may(&far) == expected);
    }
}

#[test]
fn the_user_of_the_settings_and_super_users_need_no_rule() {
    let admin = Some(("root".to_owned(), "secret".to_owned()));
    let super_users = ["User:CN=ops".to_owned()].into();
    let access = ruled(&[], Settings { admin, super_users, ..Settings::default() });
    assert!(logs_in(&access, "root", "secret") && !logs_in(&access, "root", "other"));
    let may = |user| Caller::new(&access, user, String::new()).may_all(Operation::Alter);
    assert!(may("root") && may("CN=ops") && !may("ops"));
}

/// A rule that denied `0:0:0:0:0:0:0:1`, as Apache Kafka writes it, had no effect on a client at `::1`.
#[test]
fn all_spellings_of_an_address_are_one_host_also_in_stored_rules() {
    for (written, client) in [
        ("0:0:0:0:0:0:0:1", "::1"),
        ("[::1]", "::1"),
        ("2001:DB8:0:0:0:0:0:00A", "2001:db8::a"),
        ("fe80:0:0:0:0:0:0:1%2", "fe80::1"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
    ] {
        let meta = store();
        let deny = Rule { host: written.into(), ..rule("deny User:a write literal t") };
        for rule in [rule("allow User:a write literal t"), deny] {
            meta.write(Change::AddRule(rule).into_write()).unwrap().done().unwrap();
        }
        let access = open(&meta, Settings { obeys_rules: true, ..Settings::default() });
        for (host, expected) in [(client, false), ("::2", true)] {
            let caller = Caller::new(&access, "a", host.into());
            assert_eq!(caller.may(Operation::Write, Resource::Topic, "t"), expected, "{written}");
            assert_eq!(caller.may_with_any(Operation::Write, Resource::Topic), expected);
        }
    }
}

#[test]
fn a_proxy_and_its_client_both_need_the_right() {
    let rules = ["allow User:proxy all prefixed t", "allow User:a read literal *"];
    let super_users = ["User:root".to_owned()].into();
    let access = ruled(&rules, Settings { super_users, ..Settings::default() });
    let may = |user, proxy, operation, topic| {
        let caller = Caller::new(&access, user, String::new()).through(proxy, Groups::default());
        caller.may(operation, Resource::Topic, topic)
    };
    assert!(may("a", "proxy", Operation::Read, "t") && may("a", "root", Operation::Read, "u"));
    assert!(!may("a", "proxy", Operation::Write, "t") && !may("a", "root", Operation::Write, "t"));
    assert!(
        !may("a", "proxy", Operation::Read, "u") && !may("root", "proxy", Operation::Read, "u")
    );
}

#[test]
fn the_rules_with_one_name_are_read_by_themselves() {
    let meta = store();
    let (here, there) = (open(&meta, Settings::default()), open(&meta, Settings::default()));
    let old = rule("allow User:old read literal t");
    there.change(vec![Change::AddRule(old.clone())]).unwrap();
    let own = (0..100).map(|user| format!("allow User:{user} read literal t"));
    let others =
        ["literal s", "literal t2", "prefixed t"].map(|it| format!("allow User:a read {it}"));
    let added = own.chain(others).map(|text| Change::AddRule(rule(&text)));
    here.change(added.chain([Change::RemoveRule(old.clone())]).collect()).unwrap();
    there.read_rules(Resource::Topic, Pattern::Literal, "t").unwrap();
    let rules = &there.state().rules;
    assert_eq!((rules.count(), rules.named("t").count(), rules.contains(&old)), (100, 100, false));
}

#[test]
fn the_user_of_the_settings_can_be_replaced() {
    let admin = Some(("root".to_owned(), "secret".to_owned()));
    let access = ruled(&[], Settings { admin, ..Settings::default() });
    let root = Caller::new(&access, "root", String::new());
    assert!(root.may_all(Operation::Alter) && logs_in(&access, "root", "secret"));
    access.set_admin(Some(("other".to_owned(), "new".to_owned())));
    assert!(!root.may_all(Operation::Alter) && !logs_in(&access, "root", "secret"));
    assert!(logs_in(&access, "other", "new"));
}

/// The bytes in docs/formats/access.md.
#[test]
fn records_are_as_documented() {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let added = Change::AddRule(rule("allow User:alice read prefixed or")).into_write();
    assert_eq!(
        text(added.key.as_bytes()),
        r#"\x01access\x00\x01\x01rule\x00\x01\x04{\"resource\":\"topic\",\"pattern\":\"prefixed\",\"name\":\"or\",\"principal\":\"User:alice\",\"host\":\"*\",\"operation\":\"read\",\"permission\":\"allow\"}\x00\x01"#
    );
    let entity = Entity { user: Some(Who::Named("alice".into())), client_id: None };
    let added = Change::SetQuota(entity, Limit::Produced, 1e6).into_write();
    assert_eq!(
        text(added.key.as_bytes()),
        r#"\x01access\x00\x01\x01quota\x00\x01\x04{\"user\":{\"named\":\"alice\"},\"client_id\":null}\x00\x01\x01producer_byte_rate\x00\x01"#
    );
    let iterations = NonZeroU32::new(4096).unwrap();
    let credential =
        Credential::of_salted(Mechanism::Sha256, b"salted", b"salt".into(), iterations);
    let added = Change::AddCredential("alice".into(), credential).into_write();
    assert_eq!(
        text(added.key.as_bytes()),
        r"\x01access\x00\x01\x01user\x00\x01\x03alice\x00\x01\x01SCRAM-SHA-256\x00\x01"
    );
    let thetis_meta::Change::Put { value, .. } = added.change else { panic!("it is a put") };
    let value = text(&value);
    let start = r#"\x01\t\x01\x00{\"mechanism\":\"SCRAM-SHA-256\",\"salt\":\"c2FsdA==\",\"iterations\":4096,\"stored_key\":\""#;
    assert!(value.starts_with(start), "{value}");
}

#[test]
fn a_login_that_a_node_could_not_confirm_ends_if_the_password_was_replaced() {
    let currency = Arc::new(Mutex::new(Currency::Behind));
    let told = currency.clone();
    let settings =
        Settings { currency: Some(Arc::new(move || *told.lock())), ..Settings::default() };
    let access = ruled(&["allow User:* write literal t"], settings);
    let set = |user: &str, password| {
        let credential = Credential::new(Mechanism::Sha512, password, &*access.entropy);
        access.change(vec![Change::AddCredential(user.to_owned(), credential)]).unwrap();
    };
    let [kept, leaked] = ["kept", "leaked"].map(|user| {
        set(user, "old");
        Caller::new(&access, user, "::1".to_owned())
    });
    let put = |caller: &Caller| caller.attempt(rights::text::PUT).check(Resource::Topic, "t");
    assert!(put(&kept).unwrap_err().is_passing);
    assert!(kept.attempt(rights::text::PUT).may(Resource::Topic, "t"), "lists and leases keep it");

    set("leaked", "new");
    *currency.lock() = Currency::Current;
    assert!(put(&kept).is_ok() && put(&leaked).is_err());
}
