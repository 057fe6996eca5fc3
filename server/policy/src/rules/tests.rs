use std::time::Duration;

use kubemq_broker::{ARGUMENTS_DOCUMENT, BatchView, Effect, Operation};
use kubemq_runtime::Random;
use serde_json::{Value, json};

use super::*;

fn rule(kind: &str, pattern: &str, spec: Value) -> Result<Rule, RuleError> {
    Rule::new(kind, pattern, spec.as_object().unwrap().clone())
}

fn queues(all: &[(&str, Value)]) -> Rules {
    let rules = Rules::default();
    rules.set_file_rules(all.iter().map(|(pattern, spec)| rule("queues", pattern, spec.clone()).unwrap()).collect());
    rules
}

#[test]
fn rules_merge_setting_by_setting_and_the_most_specific_wins() {
    let rules = queues(&[
        (">", json!({"maxMessages": 1, "maxBytes": "1KiB", "maxReceiveCount": 9, "orderBy": "tags.k"})),
        ("a.*", json!({"maxMessages": 2, "maxAge": "2s"})),
        ("*.b", json!({"maxMessages": 3, "maxAge": "3s", "priorityBy": "tags.p"})),
        ("a.b", json!({"maxMessages": "4"})),
    ]);
    let settings = rules.resolve(Kind::Queue, "a.b").unwrap();
    assert_eq!((settings.max_messages, settings.max_bytes), (Some(4), Some(1024)));
    assert_eq!(settings.max_age, Some(Duration::from_secs(3)), "`*` sorts before `a`");
    assert!(matches!(&settings.order, Some(OrderSource::Priority(tag)) if &*tag.rule == "*.b"));
    assert_eq!(rules.resolve(Kind::Queue, "a.c").unwrap().max_messages, Some(2));
    assert_eq!(rules.resolve(Kind::EventsStore, "a.b"), None);

    let set = rules.current();
    let explained: Vec<_> =
        set.explain(Kind::Queue, "a.b").into_iter().map(|(name, _, by)| (name, by.pattern())).collect();
    let expected =
        [("maxMessages", "a.b"), ("maxAge", "*.b"), ("priorityBy", "*.b"), ("maxBytes", ">"), ("maxReceiveCount", ">")];
    assert_eq!(explained, expected);
}

fn random_name(random: &Random, tokens: &[&str]) -> String {
    let token = |_| tokens[usize::try_from(random.below(tokens.len() as u64)).unwrap()];

    (0..=random.below(3)).map(token).collect::<Vec<_>>().join(".")
}

pub(super) fn random_pattern(random: &Random) -> String {
    match random.below(20) {
        0 => ">".to_owned(),
        1..6 => random_name(random, &["a", "b", "c", "*"]) + ".>",
        _ => random_name(random, &["a", "b", "c", "*"]),
    }
}

#[test]
fn the_index_gives_each_setting_to_the_rule_that_a_plain_search_finds() {
    let kinds = [Kind::Queue, Kind::EventsStore];
    let names = ["maxMessages", "maxBytes"];

    for seed in 0..200 {
        let random = Random::from_seed(seed);
        let random_rule = |value: usize| {
            let name = names[usize::from(random.below(2) == 0)];
            rule(kinds[value % 2].name(), &random_pattern(&random), json!({name: value})).unwrap()
        };
        let mut all: Vec<Rule> = (1..40).map(random_rule).collect();
        let set = RuleSet::default().with_file_rules(all[..30].to_vec());
        // The last stored rule of a scope replaces the others, and the first one in the file shadows it.
        let set = all[30..].iter().rev().fold(set, |set, stored| set.with_stored_rule(stored));
        let mut scopes = std::collections::BTreeSet::new();
        all.retain(|rule| scopes.insert((rule.kind(), rule.pattern().to_owned())));

        for kind in kinds.into_iter().cycle().take(60) {
            let channel = random_name(&random, &["a", "b", "c", "d"]);
            let expected = names.map(|name| {
                let matching = all.iter().filter(|it| it.matches(kind, &channel) && it.spec().contains_key(name));
                matching.min_by_key(|it| super::rule::precedence(it.pattern()))?.spec()[name].as_u64()
            });

            let settings = set.resolve(kind, &channel).unwrap_or_default();
            assert_eq!([settings.max_messages, settings.max_bytes], expected, "seed {seed}, channel {channel}");
        }
    }
}

#[test]
fn channels_with_the_same_rules_share_their_settings() {
    let rules = queues(&[("a.*", json!({"maxMessages": 1}))]);
    let resolve = |queue| rules.resolve(Kind::Queue, queue).unwrap();

    assert!(Arc::ptr_eq(&resolve("a.b"), &resolve("a.c")));
}

#[test]
fn the_lowest_bounds_may_come_from_different_rules() {
    let rules = queues(&[("a", json!({"maxMessages": 3, "maxBytes": 90})), ("b.>", json!({"maxBytes": 70}))]);

    assert_eq!(rules.current().lowest_queue_bounds(), (3, 70));
    assert_eq!(RuleSet::default().lowest_queue_bounds(), (u64::MAX, u64::MAX));
}

#[test]
fn without_removes_settings_of_less_specific_rules_only() {
    let rules = queues(&[
        (">", json!({"maxAge": "1s", "maxMessages": 1, "priorityBy": "tags.p"})),
        ("a.>", json!({"without": ["maxAge"], "orderBy": "tags.k"})),
        ("a.b", json!({"without": ["maxMessages", "orderBy"]})),
        ("a.c", json!({"maxAge": "3s"})),
        ("free", json!({"without": ["maxAge", "maxMessages", "priorityBy"]})),
    ]);
    let of = |queue| rules.resolve(Kind::Queue, queue).map(|it| (it.max_age.map(|age| age.as_secs()), it.max_messages));
    assert_eq!(
        ["b", "a.x", "a.b", "a.c", "free"].map(of),
        [Some((Some(1), Some(1))), Some((None, Some(1))), Some((None, None)), Some((Some(3), Some(1))), None]
    );
    let set = rules.current();
    let explained: Vec<_> =
        set.explain(Kind::Queue, "a.b").into_iter().map(|(name, _, by)| (name, by.pattern())).collect();
    assert_eq!(explained, [("without", "a.b"), ("without", "a.>"), ("priorityBy", ">")]);
}

#[test]
fn an_error_names_the_key_and_the_allowed_values() {
    for (kind, pattern, spec, expected) in [
        ("queue", "a", json!({"maxAge": "1s"}), "kind: \"queue\" is not one of queues, events_store, events"),
        ("queues", "a*", json!({"maxAge": "1s"}), "pattern: \"a*\" is not a pattern"),
        ("queues", "a.>.b", json!({"maxAge": "1s"}), "pattern: \"a.>.b\" is not a pattern"),
        ("queues", "a.#", json!({"maxAge": "1s"}), "pattern: # and + are not wildcards"),
        ("queues", "a", json!({"maxAge": "1M"}), "maxAge: \"1M\" is not a duration"),
        ("queues", "a", json!({"deadLetterQueue": "a"}), "deadLetterQueue: is the queue itself"),
        ("events", "a", json!({"filters": {"g": {"origin": "x"}}}), "filters: g: only dead letters have `origin`"),
        ("queues", "a", json!({}), "pattern: the rule has no settings"),
        ("queues", "a", json!({"orderby": "tags.k"}), "orderby: not a setting of queues, did you mean `orderBy`?"),
        ("events", "a", json!({"maxAge": "1s"}), "maxAge: not a setting of events (allowed: filters, without)"),
        ("queues", "a", json!({"without": "maxAge"}), "without: \"maxAge\" is not a list of settings"),
        ("queues", "a", json!({"without": []}), "without: [] is not a list of settings"),
        ("queues", "a", json!({"without": ["maxage"]}), "without: \"maxage\" is not a setting of queues, did you"),
        ("queues", "a", json!({"without": ["without"]}), "without: \"without\" is not a setting of queues"),
        ("queues", "a", json!({"without": ["maxAge"], "maxAge": "1s"}), "without: the rule also sets maxAge"),
        ("events_store", "a", json!({"offloadAfter": "400d"}), "offloadAfter: 400d is not between 1s and 365d"),
        (
            "events_store",
            "a",
            json!({"offloadAfter": "1h", "compactBy": "tags.a"}),
            "offloadAfter: a compacted channel",
        ),
        ("queues", "a", json!({"batchWait": "2d"}), "batchWait: 2d is not between 0ns and 1d"),
        ("queues", "a", json!({"processingTimeout": "8d"}), "processingTimeout: 8d is not between 1s and 7d"),
        ("queues", "a", json!({"orderBy": "customer"}), "orderBy: \"customer\" does not name a tag: write tags.NAME"),
        ("queues", "a", json!({"orderBy": "tags.k", "priorityBy": "tags.p"}), "priorityBy: a rule cannot have both"),
        ("queues", "a", json!({"maxAge": 60}), "maxAge: 60 needs a unit"),
        ("queues", "a", json!({"maxAge": null}), "maxAge: the value is missing"),
        ("queues", "a", json!({"maxMessages": 0}), "maxMessages: \"0\" is not a whole number from 1"),
        ("queues", "a", json!({"dedupWindow": "25h"}), "dedupWindow: 25h is not between 1ms and 1d"),
        ("queues", "a", json!({"maxDelay": "367d"}), "maxDelay: 367d is not between 0ns and 366d"),
        ("queues", "a", json!({"backoff": {"max": "25h"}}), "backoff: max: 25h is not between 1ms and 1d"),
        ("queues", "a".repeat(MAX_PATTERN_BYTES + 1).as_str(), json!({"maxAge": "1s"}), "pattern: a pattern has 1 to"),
        ("events_store", "a", json!({"dedupBy": "message_id"}), "dedupBy: stored events need a tag"),
        ("queues", "a", json!({"overflow": "drop"}), "overflow: \"drop\" is not one of reject, drop_oldest"),
        (
            "queues",
            "a",
            json!({"onReceiveLimit": "drop", "deadLetterQueue": "b"}),
            "onReceiveLimit: drop has no effect",
        ),
        ("queues", "a", json!({"onExpiry": "dead_letter"}), "onExpiry: dead_letter needs a deadLetterQueue"),
        ("queues", "a", json!({"deadLetterQueue": "{queue}.dead"}), "deadLetterQueue: \"{queue}.dead\" is not the"),
        ("queues", "a", json!({"deadLetterQueue": "{channel}"}), "deadLetterQueue: \"{channel}\" is not the"),
        ("queues", "a", json!({"backoff": {"factor": 0.5}}), "backoff: factor: 0.5 is not a number from 1 to 100"),
        ("queues", "a", json!({"backoff": {"first": "2s", "max": "1s"}}), "backoff: max must be at least first"),
        ("events", "a", json!({"filters": {"g": {"body": "x"}}}), "filters: g: unknown field `body`"),
    ] {
        let error = rule(kind, pattern, spec).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn a_contradictory_or_malformed_limit_is_rejected_with_its_cause() {
    let cases = [
        (json!({"fairBy": "tags.a", "orderBy": "tags.b"}), "fairBy: a queue has one kind of key"),
        (json!({"orderBy": "tags.k", "maxInFlightPerKey": 2}), "maxInFlightPerKey: orderBy allows one message"),
        (json!({"lease": "61s", "processingTimeout": "1m"}), "lease: is longer than processingTimeout"),
        (json!({"maxInFlightPerKey": 1}), "maxInFlightPerKey: needs fairBy or orderBy"),
        (json!({"maxMessagesPerKey": 1, "priorityBy": "tags.p"}), "maxMessagesPerKey: needs fairBy or orderBy"),
        (json!({"maxDeliveryRatePerKey": "1/s"}), "maxDeliveryRatePerKey: needs fairBy or orderBy"),
        (
            json!({"fairBy": "tags.k", "maxInFlight": 2, "maxInFlightPerKey": 3}),
            "maxInFlightPerKey: is higher than maxInFlight",
        ),
        (
            json!({"fairBy": "tags.k", "maxMessages": 2, "maxMessagesPerKey": 3}),
            "maxMessagesPerKey: is higher than maxMessages",
        ),
        (
            json!({"fairBy": "tags.k", "maxDeliveryRate": "119/m", "maxDeliveryRatePerKey": "2/s"}),
            "maxDeliveryRatePerKey: is higher than maxDeliveryRate",
        ),
        (json!({"maxInFlight": 0}), "maxInFlight: \"0\" is not a whole number from 1"),
        (json!({"maxDeliveryRate": 20}), "maxDeliveryRate: \"20\" is not a rate"),
        (json!({"maxDeliveryRate": "0/s"}), "maxDeliveryRate: \"0/s\" is not a rate"),
        (json!({"maxDeliveryRate": "1000001/s"}), "maxDeliveryRate: \"1000001/s\" is not a rate"),
        (json!({"maxDeliveryRate": "5/d"}), "maxDeliveryRate: \"5/d\" is not a rate"),
        (json!({"lease": "999ms"}), "lease: 999ms is not between 1s and 1d"),
        (json!({"lease": "25h"}), "lease: 25h is not between 1s and 1d"),
    ];

    for (spec, expected) in cases {
        let error = rule("queues", "a", spec).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn limits_that_only_meet_do_not_contradict_each_other() {
    let cases = [
        json!({"fairBy": "tags.k", "orderBy": "tags.k", "maxInFlightPerKey": 1}),
        json!({"fairBy": "tags.k", "priorityBy": "tags.p"}),
        json!({"fairBy": "tags.k", "maxInFlight": 2, "maxInFlightPerKey": 2}),
        json!({"orderBy": "tags.k", "maxMessages": 2, "maxMessagesPerKey": 2}),
        json!({"fairBy": "tags.k", "maxDeliveryRate": "120/m", "maxDeliveryRatePerKey": "2/s"}),
        json!({"lease": "1m", "processingTimeout": "1m"}),
    ];

    for spec in cases {
        assert_eq!(rule("queues", "a", spec.clone()).err(), None, "{spec}");
    }
}

#[test]
fn order_by_names_the_key_if_two_rules_disagree() {
    let rules = queues(&[(">", json!({"orderBy": "tags.order"})), ("q", json!({"fairBy": "tags.tenant"}))]);
    let settings = rules.resolve(Kind::Queue, "q").unwrap();

    assert_eq!(&*settings.key_by().unwrap().rule, ">");
}

#[test]
fn a_backoff_grows_to_its_max_and_never_overflows() {
    let rules = queues(&[("q", json!({"backoff": {"first": "1s", "factor": "1.5", "max": "3s"}}))]);
    let backoff = rules.resolve(Kind::Queue, "q").unwrap().backoff.unwrap();
    let delays = [1, 2, 3, 4, u32::MAX].map(|delivery| backoff.after(delivery).as_millis());
    assert_eq!(delays, [1000, 1500, 2250, 3000, 3000]);
}

#[test]
fn a_dead_letter_queue_is_named_after_its_channel_and_fits_the_name_limit() {
    let rules = queues(&[(">", json!({"deadLetterQueue": "{channel}.dead"}))]);
    let queue = |channel: &str| rules.resolve(Kind::Queue, channel).unwrap().dead_letter_queue.clone().unwrap();
    assert_eq!(&*queue("a.b"), "a.b.dead");
    assert_eq!(&*queue(&"é".repeat(128)), "é".repeat(125) + ".dead");
}

#[test]
fn the_most_specific_filter_applies_to_a_group() {
    let rules = Rules::default();
    let spec = json!({"filters": {">": {"id": "any"}, "eu.*": {"id": "eu"}, "eu.de": {}}});
    rules.set_file_rules(vec![rule("events", "orders", spec).unwrap()]);
    let settings = rules.resolve(Kind::Events, "orders").unwrap();
    let id_of = |group| settings.filter_for(group).map(|filter| filter.source().get("id").cloned());
    assert_eq!(
        ["us", "eu.fr", "eu.de", ""].map(id_of),
        [Some(Some(json!("any"))), Some(Some(json!("eu"))), Some(None), None]
    );
}

#[test]
fn the_rules_of_a_file_are_distinct_and_bounded() {
    let numbered = |number: usize| rule("queues", &format!("q{number}"), json!({"maxAge": "1s"})).unwrap();
    assert_eq!(check_file_rules(&[numbered(1), numbered(2), numbered(1)]).unwrap_err().0, 2);
    let many: Vec<Rule> = (0..MAX_FILE_RULES_BYTES / 40).map(numbered).collect();
    let (index, _) = check_file_rules(&many).unwrap_err();
    assert_eq!(check_file_rules(&many[..index]), Ok(()));
    assert_eq!(
        serde_json::from_slice::<Vec<Rule>>(&serde_json::to_vec(&many[..index]).unwrap()).unwrap(),
        many[..index]
    );
}

#[test]
fn more_channels_than_the_cache_holds_are_resolved() {
    let rules = queues(&[("a.*", json!({"deadLetterQueue": "dead.{channel}"}))]);
    for number in (0..=MAX_CACHED_CHANNELS).chain([0]) {
        let settings = rules.resolve(Kind::Queue, &format!("a.{number}")).unwrap();
        assert_eq!(settings.dead_letter_queue.as_deref(), Some(&*format!("dead.a.{number}")));
    }
}

/// Returns the queue of each exemption among these rules.
fn exempt_queues(all: &[(&str, Value)]) -> Vec<String> {
    queues(all).current().exemptions().iter().map(|exemption| exemption.queue.clone()).collect()
}

#[test]
fn every_setting_that_spares_dead_letters_is_reported_for_their_queue() {
    let source = ("jobs", json!({"deadLetterQueue": "standby"}));
    let exempt = json!({
        "maxReceiveCount": 1, "deadLetterQueue": "other", "maxAge": "1s", "onExpiry": "drop", "maxMessages": 1,
        "maxBytes": 1, "overflow": "drop_oldest", "maxDelay": "1s", "dedupBy": "tags.k", "dedupWindow": "1s",
        "orderBy": "tags.k", "priorityBy": "tags.p", "deliverAt": "tags.t", "delayKey": "tags.k",
        "onReceiveLimit": "drop", "uniqueBy": "tags.k",
    });
    for (name, value) in exempt.as_object().unwrap() {
        let rules = queues(&[source.clone(), ("standby", json!({name: value}))]).current();
        let [exemption] = rules.exemptions() else { panic!("{name} is not reported") };
        assert!(exemption.problem().ends_with(&format!("exempt from {name}")), "{exemption}");
    }

    let applying = json!({"backoff": {}, "processingTimeout": "1s", "batchWait": 0, "without": ["maxAge"]});
    assert_eq!(exempt_queues(&[source, ("standby", applying)]), [""; 0]);
}

#[test]
fn an_exemption_is_found_through_patterns_unless_the_rule_also_covers_the_origin() {
    let rows: [(&str, &str, &str, &[&str]); 8] = [
        ("jobs", "retry.1", "retry.*", &["retry.1"]),
        ("orders.*", "{channel}.dead", "orders.eu.dead", &["orders.eu.dead"]),
        ("orders.*", "{channel}.dead", "*.eu.dead", &["orders.eu.dead"]),
        (">", "dead.{channel}", "dead.>", &["dead.>"]),
        ("orders.>", "{channel}-dead", "orders.eu.de-dead", &["orders.eu.de-dead"]),
        ("orders.*", "{channel}.failed", "mails.eu.failed", &[]),
        ("orders.*", "{channel}.dead", "orders.>", &[]),
        ("jobs", "standby", ">", &[]),
    ];
    for (source, queue, target, expected) in rows {
        let rules = [(source, json!({"deadLetterQueue": queue})), (target, json!({"maxAge": "1s"}))];
        assert_eq!(exempt_queues(&rules), expected, "{rules:?}");
    }

    assert_eq!(exempt_queues(&[(">", json!({"deadLetterQueue": "{channel}.dead", "maxReceiveCount": 5}))]), [""; 0]);
    let overridden = [
        ("*", json!({"deadLetterQueue": "{channel}.dead"})),
        ("jobs", json!({"deadLetterQueue": "all.failed"})),
        ("jobs.dead", json!({"maxAge": "1s"})),
    ];
    assert_eq!(exempt_queues(&overridden), [""; 0]);
}

#[test]
fn a_rule_for_a_default_dead_letter_queue_is_reported() {
    for pattern in ["orders.dead", "*.dead"] {
        assert_eq!(exempt_queues(&[(pattern, json!({"maxAge": "1s"}))]), [pattern]);
    }
    assert_eq!(exempt_queues(&[("orders.dead", json!({"processingTimeout": "1s"}))]), [""; 0]);
}

#[test]
fn expired_messages_go_to_the_default_dead_letter_queue_if_an_exception_removes_the_named_one() {
    let wide = (">", json!({"onExpiry": "dead_letter", "deadLetterQueue": "dead"}));
    let rules = queues(&[wide, ("a", json!({"without": ["deadLetterQueue"]}))]);
    let expiry_queue = |queue| rules.resolve(Kind::Queue, queue).unwrap().expiry_queue(queue).unwrap().to_string();

    assert_eq!(["a", "b"].map(expiry_queue), ["a.dead", "dead"]);
}

#[test]
fn no_rule_matches_the_return_queue_of_a_binding() {
    let rules = Rules::default();
    let spec = serde_json::json!({"maxAge": "1s"}).as_object().unwrap().clone();
    rules.set_file_rules(vec![Rule::new("queues", ">", spec).unwrap()]);

    for binding in ["index", "a b", "a-b", "a~20~b", &"é".repeat(200)] {
        assert_eq!(rules.resolve(Kind::Queue, &kubemq_formats::names::return_queue(binding)), None);
    }
}

#[test]
fn unique_keys_and_the_metadata_need_members_that_know_them() {
    use kubemq_broker::Feature;

    let feature =
        |kind, spec: serde_json::Value| Rule::new(kind, "q", spec.as_object().unwrap().clone()).unwrap().feature();

    assert_eq!(feature("queues", json!({"uniqueBy": "tags.job"})), Some(Feature::UniqueKeys));
    assert_eq!(feature("queues", json!({"without": ["uniqueBy"]})), Some(Feature::UniqueKeys));
    for name in ["dedupBy", "orderBy", "priorityBy", "deliverAt", "delayKey"] {
        assert_eq!(feature("queues", json!({name: "metadata"})), Some(Feature::MetadataKeys), "{name}");
    }
    assert_eq!(feature("events_store", json!({"compactBy": "metadata"})), Some(Feature::MetadataKeys));
    assert_eq!(feature("queues", json!({"deadLetterQueue": "metadata", "orderBy": "tags.metadata"})), None);
}

/// A state whose changes reach the rules as they do on a node.
struct Declarations {
    state: kubemq_broker::State,
    rules: Rules,
}

impl Declarations {
    fn new(rules: Rules) -> Self {
        let mut declarations = Self { state: kubemq_broker::State::default(), rules };
        declarations.apply(&[Operation::Raise { level: kubemq_broker::Feature::Topology.level() }]);
        declarations
    }

    fn apply(&mut self, operations: &[Operation]) {
        let operations: Vec<_> = operations.iter().map(Operation::to_bytes).collect();
        let entry = self.state.entry() + 1;
        let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations: &operations };

        // The order of the updates must not matter.
        for effect in self.state.apply(entry, entry, &[batch]).effects.into_iter().rev() {
            if let Effect::DocumentsChanged { channel } | Effect::Deleted { channel } = effect {
                self.rules.declared().update(&self.state, channel);
            }
        }
    }

    /// Replaces a queue with one that has these arguments.
    fn declare(&mut self, queue: &str, arguments: &Value) {
        let channel = || kubemq_broker::Name::new(queue).unwrap();
        let documents = vec![(ARGUMENTS_DOCUMENT.into(), arguments.to_string().into())];

        self.apply(&[
            Operation::Delete { kind: Kind::Queue, channel: channel() },
            Operation::Create { kind: Kind::Queue, channel: channel() },
            Operation::PutDocuments { kind: Kind::Queue, channel: channel(), documents },
        ]);
    }
}

#[test]
fn arguments_lower_the_limits_of_rules_and_never_raise_them() {
    let rules =
        queues(&[(">", json!({"maxAge": "10s", "maxReceiveCount": 5, "maxMessages": 100, "deadLetterQueue": "d"}))]);
    let mut node = Declarations::new(rules.clone());

    node.declare("q", &json!({"maxAgeMs": 20_000, "maxReceiveCount": 2, "maxMessages": 0, "forwards": true}));
    let settings = rules.resolve(Kind::Queue, "q").unwrap();
    assert_eq!((settings.max_age, settings.max_receive_count), (Some(Duration::from_secs(10)), Some(2)));
    assert_eq!((settings.max_messages, settings.ready_bounds), (Some(0), None));
    assert_eq!(settings.expiry_queue("q").as_deref(), Some("q..forward"));
    assert_eq!(rules.resolve(Kind::Queue, "q..forward"), None);

    node.declare("q", &json!({"maxMessages": 7, "dropsOldest": true}));
    let settings = rules.resolve(Kind::Queue, "q").unwrap();
    assert_eq!((settings.max_messages, settings.drops_oldest), (Some(100), false), "the rule still rejects");
    assert_eq!(settings.ready_bounds, Some(ReadyBounds { messages: 7, bytes: u64::MAX }));

    let of_member = rules.current().with_file_rules(Vec::new()).resolve(Kind::Queue, "q").unwrap();
    assert_eq!((of_member.max_messages, of_member.ready_bounds), (None, settings.ready_bounds));
}

#[test]
fn a_declaration_keeps_the_set_of_rules_and_the_settings_of_other_queues() {
    let rules = queues(&[(">", json!({"maxAge": "10s"}))]);
    let mut node = Declarations::new(rules.clone());
    node.declare("kept", &json!({"forwards": true}));
    let set = rules.current();
    let kept = rules.resolve(Kind::Queue, "kept").unwrap();

    node.declare("q", &json!({}));

    assert!(Arc::ptr_eq(&set, &rules.current()));
    assert!(Arc::ptr_eq(&kept, &rules.resolve(Kind::Queue, "kept").unwrap()));

    rules.set_file_rules(Vec::new());
    assert_eq!(rules.resolve(Kind::Queue, "kept").map(|it| (it.max_age, it.forwards)), Some((None, true)));
}

#[test]
fn a_snapshot_replaces_all_arguments_and_unreadable_ones_stop_their_queue() {
    let mut node = Declarations::new(Rules::default());
    node.declare("q", &json!({"maxAgeMs": "soon"}));
    assert!(node.rules.check(Kind::Queue, "q").is_err() && node.rules.check(Kind::Queue, "other").is_ok());

    let restored = Rules::default();
    restored.declared().update_all(&node.state);
    assert!(restored.check(Kind::Queue, "q").is_err());

    restored.declared().update_all(&kubemq_broker::State::default());
    assert!(restored.is_empty() && restored.check(Kind::Queue, "q").is_ok());
}

#[test]
fn declared_priorities_map_what_was_sent() {
    let sent = [None, Some(4), Some(5), Some(255)];

    assert_eq!(sent.map(|sent| Priorities::Two.level(sent)), [0, 0, 1, 1]);
    assert_eq!(sent.map(|sent| Priorities::UpTo(4).level(sent)), [0, 4, 4, 4]);
    assert_eq!(sent.map(|sent| Priorities::UpTo(255).level(sent)), [0, 4, 5, 127]);
}
