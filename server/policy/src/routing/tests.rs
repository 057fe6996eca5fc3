use super::*;

const TABLE: &str = r#"[
    {"Key": "^k$", "Routes": "queues:q1; events:e1; route:other"},
    {"key": "one", "routes": "queues:{2}.{x}.{1}"},
    {"Key": "^one\\.two$", "Routes": "own"}
]"#;

fn expand(own: Kind, route: &str) -> Result<String, RouteError> {
    let targets = Routing::enabled(Some(RouteTable::parse(TABLE).unwrap())).expand(own, route)?;
    let names: Vec<String> = targets.iter().map(|it| format!("{}/{}", it.kind.name(), it.channel)).collect();
    Ok(names.join(" "))
}

#[test]
fn a_route_expands_to_distinct_destinations_with_the_primary_first() {
    for (own, route, expected) in [
        (Kind::Events, "a;events_store:b;queues:c", "events/a events_store/b queues/c"),
        (Kind::Queue, "events:a; queues: b ;;c;queues:;queues:c;b", "queues/c events/a queues/b"),
        (Kind::Queue, "events:a;queues:a;queues:b", "queues/a events/a queues/b"),
        (Kind::EventsStore, "foo:bar", "events_store/foo:bar"),
        (Kind::Events, "route:k", "events/e1 queues/q1"),
        (Kind::Queue, "queues:p;routes: none.two;route:unknown", "queues/p queues/two.{x}.none"),
        (Kind::Events, "route:one.two", "events/own queues/two.{x}.one"),
        (Kind::Queue, "route:one.events:{1}", "queues/events:{1}.{x}.one"),
    ] {
        assert_eq!(expand(own, route).as_deref(), Ok(expected), "{route}");
    }
}

#[test]
fn a_route_needs_a_destination_of_the_senders_kind() {
    for (own, route, kind) in [
        (Kind::Events, "queues:d", "events"),
        (Kind::EventsStore, "route:k", "events_store"),
        (Kind::Queue, ";", "queue message"),
    ] {
        let expected = format!("no valid {kind} channel destination was found in routes");
        assert_eq!(expand(own, route).unwrap_err().to_string(), expected);
    }
}

#[test]
fn a_lookup_that_cannot_be_completed_is_rejected() {
    assert_eq!(expand(Kind::Queue, "a;route:one"), Err(RouteError::MissingSegment(2)));
    let routing = Routing::enabled(None);
    assert_eq!(routing.expand(Kind::Queue, "a;route:k"), Err(RouteError::NoTable));
    assert!(routing.expand(Kind::Queue, "a;b").is_ok());
    routing.replace(RouteTable::parse(TABLE).unwrap());
    assert_eq!(routing.expand(Kind::Queue, "a;route:k").unwrap().len(), 3);
}

#[test]
fn the_destinations_of_a_route_are_bounded() {
    let route = |count: usize| (0..count).map(|number| format!("{number};")).collect::<String>();
    assert!(expand(Kind::Queue, &route(MAX_DESTINATIONS)).is_ok());
    let too_long =
        [route(MAX_DESTINATIONS + 1), route(MAX_DESTINATIONS - 1) + "route:k", "a".repeat(MAX_SUBJECT_BYTES) + ";"];
    for route in too_long {
        assert_eq!(expand(Kind::Queue, &route), Err(RouteError::TooLong));
    }
}

#[test]
fn an_invalid_table_names_its_entry() {
    let error = |entry: &str| RouteTable::parse(&format!(r#"[{{"Key": "a", "Routes": "b"}}, {entry}]"#)).unwrap_err();
    assert_eq!(error(r#"{"Key": "", "Routes": "b"}"#), TableError::EmptyKey(2));
    assert_eq!(error(r#"{"Key": "a"}"#), TableError::EmptyRoutes(2));
    assert!(matches!(error(r#"{"Key": "(", "Routes": "b"}"#), TableError::Key(2, _)));
    assert!(matches!(error("7"), TableError::Json(_)));
    assert_eq!(RouteTable::parse(TABLE).unwrap().warnings().len(), 1);
}
