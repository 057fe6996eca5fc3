//! Routing through a real state, compared with simple reference matchers.

use kubemq_broker::{Operation, Step};

use super::*;
use crate::documents::tests::{address, apply, new_state, table};
use crate::documents::{Binding, DECLARATION, ExchangeDeclaration};
use crate::names::ROOT_HOST;

struct Topology(State);

impl Topology {
    fn new() -> Self {
        Self(new_state())
    }

    fn apply(&mut self, steps: Vec<Step>) {
        apply(&mut self.0, &Operation::Chain { steps });
    }

    fn declare(&mut self, name: &str, kind: &'static str, alternate: Option<&str>) {
        let arguments = table(alternate.map(|alternate| ("alternate-exchange", alternate.into())));
        let declaration = ExchangeDeclaration { kind: kind.into(), arguments, ..ExchangeDeclaration::default() };
        let document = declaration.encode(&declaration.summarize("").unwrap());

        let exchange = address(Kind::Exchange, name);
        self.apply(vec![exchange.create(), exchange.put(vec![(DECLARATION.into(), document)])]);
    }

    /// Binds the exchange with the name `destination`, or else a queue, which it creates.
    fn bind(&mut self, source: &str, destination: &str, key: &str, arguments: Table) {
        let kind = if self.0.channel(Kind::Exchange, destination).is_some() { Kind::Exchange } else { Kind::Queue };
        self.apply(vec![address(kind, destination).create()]);

        let exchange = self.0.channel(Kind::Exchange, source).unwrap();
        let destination = self.0.channel(kind, destination).unwrap().id();
        let binding = Binding { destination, source: exchange.id(), key: key.to_owned().into(), arguments };

        let names = binding.names(ExchangeSummary::of(exchange).unwrap().unwrap().kind).unwrap();
        let documents = names.into_iter().map(|name| (name, binding.encode())).collect();
        self.apply(vec![address(Kind::Exchange, source).put(documents)]);
    }

    fn queues(&self, exchange: &str, key: &str, headers: Option<&Table>) -> Vec<String> {
        let keys = keys(&key.to_owned().into(), headers).unwrap();
        let selector =
            Selector { host: &VirtualHost::new(ROOT_HOST), exchange: exchange.as_bytes(), keys: &keys, headers };

        route(&self.0, selector).unwrap().unwrap().queues.iter().map(|(_, name)| name.to_string()).collect()
    }
}

/// Returns every sequence of up to `max` words. A single empty word is left out, because it is written like none.
fn sequences(words: &[&'static str], max: usize) -> Vec<Vec<&'static str>> {
    let mut all = vec![Vec::new()];
    let mut shorter = 0..1;

    for _ in 0..max {
        for index in shorter.clone() {
            let longer: Vec<_> = words.iter().map(|word| [&all[index][..], &[*word]].concat()).collect();
            all.extend(longer);
        }
        shorter = shorter.end..all.len();
    }

    all.retain(|sequence| sequence[..] != [""]);
    all
}

fn matches(pattern: &[&str], key: &[&str]) -> bool {
    match pattern.split_first() {
        None => key.is_empty(),
        Some((&"#", rest)) => (0..=key.len()).any(|skipped| matches(rest, &key[skipped..])),
        Some((word, rest)) => {
            key.first().is_some_and(|first| *word == "*" || word == first) && matches(rest, &key[1..])
        }
    }
}

#[test]
fn topics_match_as_the_reference_does() {
    let patterns = sequences(&["a", "ab", "", "*", "#"], 4);
    let mut topology = Topology::new();
    topology.declare("x", "topic", None);
    for (number, pattern) in patterns.iter().enumerate() {
        topology.bind("x", &number.to_string(), &pattern.join("."), Table::default());
    }

    for key in [sequences(&["a", "ab", "", "*", "#"], 2), sequences(&["a", "ab"], 5)].concat() {
        let matching = patterns.iter().enumerate().filter(|(_, pattern)| matches(pattern, &key));
        let expected: Vec<String> = matching.map(|(number, _)| number.to_string()).collect();

        assert_eq!(topology.queues("x", &key.join("."), None), expected, "{key:?}");
    }
}

#[test]
fn a_pattern_with_many_hashes_takes_no_exponential_time() {
    let mut topology = Topology::new();
    topology.declare("x", "topic", None);
    topology.bind("x", "q", &format!("{}b", "#.a.".repeat(25)), Table::default());

    assert_eq!(topology.queues("x", &format!("{}c", "a.".repeat(60)), None), [""; 0]);
    assert_eq!(topology.queues("x", &format!("{}b", "a.".repeat(60)), None), ["q"]);
}

/// Returns every table in which each of three headers is absent, or has one of the values.
fn header_tables(values: &[Value]) -> Vec<Table> {
    let mut tables = vec![Table::default()];

    for name in ["a", "b", "x-c"] {
        for shorter in tables.clone() {
            tables.extend(values.iter().map(|value| {
                let mut table = shorter.clone();
                table.insert(name, value.clone());
                table
            }));
        }
    }
    tables
}

fn headers_match(mode: &str, binding: &Table, headers: &Table) -> bool {
    let is_equal = |expected: &Value, actual: &Value| {
        expected == actual || expected.as_integer().is_some_and(|number| actual.as_integer() == Some(number))
    };
    let is_met = |(name, expected): (&Bytes, &Value)| {
        let actual = headers.get(str::from_utf8(name).unwrap());
        actual.is_some_and(|actual| *expected == Value::Void || is_equal(expected, actual))
    };

    let mut conditions = binding.iter().filter(|(name, _)| mode.ends_with("with-x") || !name.starts_with(b"x-"));
    if mode.starts_with("all") { conditions.all(is_met) } else { conditions.any(is_met) }
}

#[test]
fn headers_match_as_the_reference_does() {
    let mut topology = Topology::new();
    topology.declare("x", "headers", None);

    let mut bindings = Vec::new();
    for mode in ["all", "any", "all-with-x", "any-with-x"] {
        for conditions in header_tables(&[Value::I64(1), "1".into(), Value::Void]) {
            let mut arguments = conditions.clone();
            arguments.insert("x-match", mode);
            topology.bind("x", &bindings.len().to_string(), "ignored", arguments);
            bindings.push((mode, conditions));
        }
    }

    for headers in header_tables(&[Value::I8(1), Value::I64(2), "1".into()]) {
        let matching = bindings.iter().enumerate().filter(|(_, (mode, it))| headers_match(mode, it, &headers));
        let expected: Vec<String> = matching.map(|(number, _)| number.to_string()).collect();

        assert_eq!(topology.queues("x", "", Some(&headers)), expected, "{headers:?}");
    }
}

#[test]
fn a_direct_key_matches_only_as_a_whole_and_cc_adds_keys() {
    let mut topology = Topology::new();
    topology.declare("x", "direct", None);
    for (queue, key) in [("empty", ""), ("short", "a"), ("long", "a.b"), ("hash", "#")] {
        topology.bind("x", queue, key, Table::default());
    }
    assert_eq!(topology.queues("x", "a", None), ["short"]);
    assert_eq!(topology.queues("x", "", None), ["empty"]);

    let further = table([(CC, Value::Array(vec!["a.b".into(), "a".into()])), (BCC, Value::Array(vec!["".into()]))]);
    assert_eq!(topology.queues("x", "a", Some(&further)), ["empty", "short", "long"]);
}

#[test]
fn an_alternate_exchange_gets_only_what_matches_no_live_binding() {
    let mut topology = Topology::new();
    topology.declare("first", "direct", Some("second"));
    topology.declare("second", "direct", Some("first"));
    topology.bind("first", "primary", "known", Table::default());
    topology.bind("second", "spare", "known", Table::default());
    topology.bind("second", "spare", "other", Table::default());

    assert_eq!(topology.queues("first", "known", None), ["primary"]);
    assert_eq!(topology.queues("first", "other", None), ["spare"]);
    assert_eq!(topology.queues("first", "unknown", None), [""; 0]);

    let primary = address(Kind::Queue, "primary");
    topology.apply(vec![primary.delete(), primary.create()]);
    assert_eq!(topology.queues("first", "known", None), ["spare"], "a newer queue has no binding of the older one");
}

#[test]
fn a_cycle_of_exchanges_reaches_each_queue_once() {
    let mut topology = Topology::new();
    let exchanges = ["a", "b", "c"];
    for exchange in exchanges {
        topology.declare(exchange, "fanout", None);
        topology.bind(exchange, "shared", "", Table::default());
        topology.bind(exchange, &format!("of-{exchange}"), "", Table::default());
    }
    for (source, destination) in [("a", "a"), ("a", "b"), ("b", "c"), ("c", "a")] {
        topology.bind(source, destination, "", Table::default());
    }

    for exchange in exchanges {
        assert_eq!(topology.queues(exchange, "", None), ["shared", "of-a", "of-b", "of-c"]);
    }
}
