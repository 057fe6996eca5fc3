use super::*;
use crate::access::grants::Grant;

fn rights(pattern: &str, right: &str) -> UserRights {
    let grant = Grant::parse("events", pattern, &[right.to_owned()]).unwrap();
    UserRights { groups: ["shop".to_owned()].into(), grants: vec![Grants::on_demand(|| vec![grant])] }
}

/// Makes `ann` the only user, and signs her in.
fn set_ann(access: &Access, rights: UserRights) -> Access {
    access.set_users(BTreeMap::from([("ann".into(), rights)]));
    access.for_user(&"ann".into())
}

fn allowed(access: &Access, channel: &str) -> Vec<Action> {
    Action::ALL.into_iter().filter(|action| access.allows("ann", Kind::Events, channel, *action)).collect()
}

#[test]
fn without_a_policy_a_user_has_only_its_grants() {
    let access = Access::default().with_users();
    let ann = set_ann(&access, rights("shop.>", "write"));

    assert_eq!(allowed(&ann, "shop.a.b"), [Action::Send, Action::Write]);
    assert!(allowed(&ann, "shop").is_empty());
    assert!(!ann.allows_any("ann", Kind::Queue, Action::Send));
    assert!(!ann.allows_by_name("ann", Kind::Events, "shop.a", Action::Write));
    assert!(allowed(&access.for_user(&"bob".into()), "shop.a").is_empty());
    assert_eq!(allowed(&access, "other"), Action::ALL, "a token is as unlimited as without users");
}

#[test]
fn a_policy_adds_to_the_grants_which_a_token_of_the_same_name_lacks() {
    let records = r#"[
        {"ClientID": "ann", "Channel": "by-name", "Events": true, "Send": true},
        {"Group": "shop", "Channel": "by-group", "Events": true, "Read": true}
    ]"#;
    let access = Access::with_policy(Policy::parse(records, Matching::Whole).unwrap()).with_users();
    let ann = set_ann(&access, rights("own", "send"));

    assert_eq!(allowed(&ann, "own"), [Action::Send]);
    assert_eq!(allowed(&ann, "by-name"), [Action::Send]);
    assert_eq!(allowed(&ann, "by-group"), [Action::Read]);
    assert!(ann.may_see("ann", Kind::Events, "by-name"));
    assert!(allowed(&ann.for_groups(&ann.groups()), "own").is_empty());

    access.set_users(BTreeMap::new());
    assert!(allowed(&ann, "by-name").is_empty());
}

#[test]
fn a_grant_covers_only_the_subscriptions_within_it() {
    for (pattern, subscription, is_covered) in [
        ("a.*", "a.*", true),
        ("a.*", "a.>", false),
        ("*", ">", false),
        ("a.b", "a.*", false),
        ("a.>", "a.>", true),
        ("a.>", "a.*.>", true),
        ("a.>", "*.b", false),
        ("a.*.>", "a.>", false),
    ] {
        let ann = set_ann(&Access::default().with_users(), rights(pattern, "read"));
        assert_eq!(!allowed(&ann, subscription).is_empty(), is_covered, "{pattern} for {subscription}");
    }
}

#[test]
fn a_login_follows_its_user_and_is_an_admin_only_while_it_keeps_its_groups() {
    let access = Access::default().with_users();
    let ann = set_ann(&access, rights("a.*", "send"));
    let admin = ann.clone().into_admin();

    set_ann(&access, rights("a.b", "read"));
    assert_eq!(allowed(&ann, "a.b"), [Action::Read]);
    assert_eq!(allowed(&admin, "other"), Action::ALL);

    set_ann(&access, UserRights { groups: Arc::default(), ..rights("a.b", "read") });
    assert!(allowed(&admin, "other").is_empty());
}

#[test]
fn invalid_grants_are_rejected() {
    for (kind, pattern, right, problem) in [
        ("topics", "a", "read", "unknown kind"),
        ("queues", "a*", "read", "not a pattern"),
        ("queues", ">.a", "read", "not a pattern"),
        ("queues", "a.#", "read", "not wildcards"),
        ("queues", "a", "purge", "unknown right"),
    ] {
        let error = Grant::parse(kind, pattern, &[right.to_owned()]).unwrap_err();
        assert!(error.to_string().contains(problem), "{problem}");
    }
    assert!(Grant::parse("queues", "a", &[]).is_err());
}
