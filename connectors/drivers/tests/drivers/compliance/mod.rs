//! The compliance suite for targets, whatever the external system. Each kind's test runs [`all`].

mod abandoned;
pub mod binding;
pub mod faults;
pub mod tombstones;

use std::time::Duration;

use bytes::Bytes;
use kubemq_connectors::describe::Kind;
use kubemq_connectors::{Failure, FailureClass, Field, Message, Request, Response, Target, TargetKind, Values};
use tokio::time::{Instant, sleep, timeout};

use crate::servers::line::FaultProxy;

/// How long a target may take to notice that its system has recovered.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// How far a request may exceed its timeout.
const TIMEOUT_SLACK: Duration = Duration::from_secs(10);

/// After this long without a request, a target must not assume that its connection is alive.
const IDLE_TIME: Duration = Duration::from_millis(1100);

/// The properties of a source or target.
pub type Properties = Vec<(&'static str, String)>;

/// What the suite needs to know about a kind.
pub struct Subject {
    /// The kind.
    pub kind: &'static TargetKind,
    /// The port of a real server.
    pub server: u16,
    /// Returns the properties for connecting to the server on a port.
    pub properties: fn(u16) -> Properties,
    /// Returns properties with invalid credentials; `None` if the server has no authentication.
    pub bad_credentials: Option<fn(u16) -> Properties>,
    /// Setup requests to run first.
    pub prepare: Vec<Request>,
    /// Builds a request that stores some bytes.
    pub write: fn(&[u8]) -> Request,
    /// Builds a request that reads them back; `None` if the target is write-only.
    pub read: Option<fn() -> Request>,
    /// Extracts the bytes from that response.
    pub bytes: fn(&Response) -> Vec<u8>,
    /// A well-formed request that the system rejects.
    pub rejected: Request,
}

impl Subject {
    /// Builds a request without side effects, if the kind has one.
    fn harmless(&self) -> Request {
        self.read.map_or_else(|| (self.write)(b"harmless"), |read| read())
    }
}

/// Describes a kind that needs no login and no set-up. Unless `read` is set, its own test checks its data.
pub fn subject(
    kind: &'static TargetKind,
    server: u16,
    properties: fn(u16) -> Properties,
    write: fn(&[u8]) -> Request,
    rejected: Request,
) -> Subject {
    let bytes = |response: &Response| response.data.clone().unwrap_or_default().to_vec();
    Subject { kind, server, properties, bad_credentials: None, prepare: Vec::new(), write, read: None, bytes, rejected }
}

/// TLS settings for a server whose certificate comes from a private CA.
pub struct TlsProperties {
    /// Properties that trust the CA.
    pub trusting: Properties,
    /// The same properties without the CA.
    pub untrusting: Properties,
}

impl TlsProperties {
    /// For a kind whose properties differ only in `ca_cert`.
    pub fn new(untrusting: Properties, ca: &str) -> Self {
        Self { trusting: extended(untrusting.clone(), &[("ca_cert", ca)]), untrusting }
    }
}

/// Builds a request in KubeMQ's format, whose sender waits for the response.
pub fn request(metadata: &[(&str, &str)], data: &[u8]) -> Request {
    Request {
        metadata: metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        data: data.to_vec().into(),
        message: Message { is_awaited: true, ..Message::default() }.into(),
    }
}

/// Builds a request from a plain message.
pub fn message(id: &str, body: &[u8]) -> Request {
    let tags = [("region".to_owned(), "eu".to_owned())].into();
    let channel = "orders".to_owned();
    let body = body.to_vec().into();
    Request::raw(Message { id: id.to_owned(), channel, sequence: 7, body, tags, ..Message::default() })
}

/// Connects a target.
pub async fn connect(kind: &TargetKind, properties: &Properties) -> Result<Box<dyn Target>, Failure> {
    let pairs: Vec<_> = properties.iter().map(|(name, value)| (*name, value.as_str())).collect();

    (kind.connect)(crate::kinds::standalone(&kind.about, &pairs)?).await
}

/// Connects a target, and waits until the system is ready.
pub async fn connected(kind: &TargetKind, properties: &Properties) -> Box<dyn Target> {
    // A server may listen before it is ready. The engine also retries.
    let target = retry_while_unavailable(async || connect(kind, properties).await).await;
    retry_while_unavailable(async || target.probe().await).await;
    target
}

/// Creates a target as a run of a binding with one owner does.
pub async fn owned(kind: &TargetKind, properties: &Properties, exclusive_id: &str) -> Box<dyn Target> {
    let pairs: Vec<_> = properties.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let mut settings = crate::kinds::standalone(&kind.about, &pairs).expect("the settings are valid");
    settings.exclusive_id = Some(exclusive_id.to_owned());

    let target = (kind.connect)(settings).await.expect("the target is created");
    retry_while_unavailable(async || target.probe().await).await;
    target
}

/// Adds to a list of properties.
pub fn extended(mut properties: Properties, more: &[(&'static str, &str)]) -> Properties {
    properties.extend(more.iter().map(|(name, value)| (*name, (*value).to_owned())));
    properties
}

/// Runs the whole suite for requests. See [`binding`] for messages.
pub async fn all(subject: &Subject) {
    all_without_connection_faults(subject).await;
    connection_faults(subject).await;
}

/// Runs the checks that break connections.
pub async fn connection_faults(subject: &Subject) {
    starts_before_its_system(subject).await;
    reconnects(subject).await;
    replaces_dead_idle_connections(subject).await;
    requests_time_out(subject).await;
    closes_in_time(subject).await;
    if abandoned::KINDS.contains(&subject.kind.about.name) {
        Box::pin(abandoned::write_is_discarded(subject)).await;
    }
}

/// Runs the checks that do not break connections. Only these work for a system that advertises its own address to
/// clients, which then bypass the proxy.
pub async fn all_without_connection_faults(subject: &Subject) {
    properties_are_checked(subject);
    let target = connected(subject.kind, &(subject.properties)(subject.server)).await;
    for request in &subject.prepare {
        target.execute(request.clone()).await.expect("the setup request succeeds");
    }
    requests_are_checked(subject, &*target).await;
    bytes_are_preserved(subject, &*target).await;
    rejection_is_reported(subject, &*target).await;
    bad_credentials_are_reported(subject).await;
}

/// The error names each missing, invalid or out-of-range property.
fn properties_are_checked(subject: &Subject) {
    let fields = subject.kind.about.fields;
    let valid = (subject.properties)(subject.server);
    let check = |properties: &[(&str, &str)]| {
        Values::check(&[fields], properties.iter().copied()).map_err(|failure| failure.to_string())
    };
    let valid: Vec<(&str, &str)> = valid.iter().map(|(name, value)| (*name, value.as_str())).collect();
    check(&valid).expect("the properties are valid");
    for field in fields {
        let others: Vec<(&str, &str)> = valid.iter().copied().filter(|(name, _)| *name != field.name).collect();
        if field.required {
            assert_named(field, check(&others));
        }
        for invalid in invalid_values(field) {
            let pairs = [(field.name, invalid.as_str())];
            assert_named(field, check(&[&others[..], &pairs].concat()));
        }
    }
}

/// The same holds for request fields, and the failure is permanent.
async fn requests_are_checked(subject: &Subject, target: &dyn Target) {
    let assert_rejected = async |metadata: &[(&str, &str)], field: &str| {
        let failure = target.execute(request(metadata, b"")).await.expect_err("the request is invalid");
        assert_eq!(failure.class(), FailureClass::Permanent, "{metadata:?}: {failure}");
        assert!(failure.to_string().contains(field), "{metadata:?}: {failure}");
    };
    if subject.kind.operations.iter().any(|operation| !operation.name.is_empty()) {
        assert_rejected(&[], "method").await;
        assert_rejected(&[("method", "no-such-method")], "no-such-method").await;
    }
    for operation in subject.kind.operations {
        for field in operation.fields {
            let others = operation.fields.iter().filter(|other| other.required && other.name != field.name);
            let mut metadata = vec![("method", operation.name)];
            metadata
                .extend(others.map(|other| (other.name, if other.example.is_empty() { "1" } else { other.example })));
            if field.required {
                assert_rejected(&metadata, field.name).await;
            }
            for invalid in invalid_values(field) {
                assert_rejected(&[&metadata[..], &[(field.name, invalid.as_str())]].concat(), field.name).await;
            }
        }
    }
}

fn assert_named(field: &Field, checked: Result<Values, String>) {
    let error = checked.expect_err(field.name);
    assert!(error.contains(field.name), "{}: {error}", field.name);
}

fn invalid_values(field: &Field) -> Vec<String> {
    match field.kind {
        Kind::Number { min, max, .. } | Kind::Bytes { min, max } => {
            vec!["ten".into(), (i128::from(min) - 1).to_string(), (max + 1).to_string()]
        }
        Kind::Switch => vec!["perhaps".into()],
        Kind::Word(_) => vec!["no-such-choice".into()],
        Kind::Map => vec!["[1]".into()],
        _ => Vec::new(),
    }
}

async fn bytes_are_preserved(subject: &Subject, target: &dyn Target) {
    let all_bytes: Vec<u8> = (0..=255).collect();
    for bytes in [&b""[..], b"text", &all_bytes, &all_bytes.repeat(4096)] {
        target.execute((subject.write)(bytes)).await.expect("the write succeeds");
        let Some(read) = subject.read else { continue };
        let response = target.execute(read()).await.expect("the read succeeds");
        assert!((subject.bytes)(&response) == bytes, "{} bytes came back changed", bytes.len());
    }
}

async fn rejection_is_reported(subject: &Subject, target: &dyn Target) {
    let failure = target.execute(subject.rejected.clone()).await.expect_err("the system rejects the request");
    assert_ne!(failure.class(), FailureClass::Unavailable, "{failure}");
    target.execute((subject.write)(b"after")).await.expect("the next request works");
}

async fn bad_credentials_are_reported(subject: &Subject) {
    let Some(bad_credentials) = subject.bad_credentials else { return };
    let properties = bad_credentials(subject.server);
    // Credentials can be fixed on the server, and until then no message is at fault.
    match connect(subject.kind, &properties).await {
        Err(failure) => assert_unavailable(&failure),
        Ok(target) => {
            assert_unavailable(&target.probe().await.expect_err("the login is wrong"));
            assert_unavailable(&target.execute(subject.harmless()).await.expect_err("the login is wrong"));
        }
    }
}

async fn starts_before_its_system(subject: &Subject) {
    let proxy = FaultProxy::to(subject.server).await;
    proxy.break_connections();
    let properties = (subject.properties)(proxy.port);
    let connected = match connect(subject.kind, &properties).await {
        Ok(target) => {
            assert_unavailable(&target.probe().await.expect_err("the server is unreachable"));
            Some(target)
        }
        Err(failure) => {
            assert_unavailable(&failure);
            None
        }
    };
    proxy.open();
    let target = match connected {
        Some(target) => target,
        None => connect(subject.kind, &properties).await.expect("the server is reachable now"),
    };
    retry_while_unavailable(async || target.execute((subject.write)(b"late")).await).await;
}

/// The target reconnects by itself after its connections break, both between requests and during one.
async fn reconnects(subject: &Subject) {
    let proxy = FaultProxy::to(subject.server).await;
    let target = connected(subject.kind, &(subject.properties)(proxy.port)).await;
    retry_while_unavailable(async || target.execute((subject.write)(b"before")).await).await;
    proxy.break_connections();
    sleep(Duration::from_millis(50)).await;
    proxy.open();
    retry_while_unavailable(async || target.execute((subject.write)(b"between")).await).await;

    proxy.silence();
    let during = async {
        sleep(Duration::from_millis(200)).await;
        proxy.break_connections();
    };
    let (result, ()) = tokio::join!(target.execute((subject.write)(b"during")), during);
    assert_unavailable(&result.expect_err("no confirmation arrives"));
    proxy.open();
    retry_while_unavailable(async || target.execute((subject.write)(b"after")).await).await;
    if let Some(read) = subject.read {
        let response = target.execute(read()).await.expect("the read succeeds");
        assert_eq!((subject.bytes)(&response), b"after");
    }
}

/// A connection that the server closed while it was idle costs no request, and a half-open one at most a few.
async fn replaces_dead_idle_connections(subject: &Subject) {
    let proxy = FaultProxy::to(subject.server).await;
    let mut properties = (subject.properties)(proxy.port);
    properties.push(("timeout_seconds", "2".into()));
    let target = connected(subject.kind, &properties).await;
    retry_while_unavailable(async || target.execute((subject.write)(b"before")).await).await;
    proxy.close_existing();
    sleep(IDLE_TIME).await;
    target.execute((subject.write)(b"closed")).await.expect("the first request after an idle close succeeds");
    proxy.strand_existing();
    retry_while_unavailable(async || target.execute((subject.write)(b"half-open")).await).await;
}

async fn requests_time_out(subject: &Subject) {
    let proxy = FaultProxy::to(subject.server).await;
    let mut properties = (subject.properties)(proxy.port);
    properties.push(("timeout_seconds", "1".into()));
    let target = connected(subject.kind, &properties).await;
    proxy.silence();
    let started = Instant::now();
    assert_unavailable(&target.execute(subject.harmless()).await.expect_err("no response arrives"));
    assert!(started.elapsed() < TIMEOUT_SLACK, "the request took {:?}", started.elapsed());
    proxy.open();
    retry_while_unavailable(async || target.execute((subject.write)(b"in time")).await).await;
}

async fn closes_in_time(subject: &Subject) {
    let proxy = FaultProxy::to(subject.server).await;
    let target = connected(subject.kind, &(subject.properties)(proxy.port)).await;
    proxy.silence();
    timeout(TIMEOUT_SLACK, target.close()).await.expect("the target closes although the server is silent");
}

/// Checks that the target verifies the server's certificate.
pub async fn certificates_are_checked(kind: &TargetKind, encrypted: &TlsProperties) {
    connected(kind, &encrypted.trusting).await;
    match connect(kind, &encrypted.untrusting).await {
        Err(failure) => assert_unavailable(&failure),
        Ok(target) => assert_unavailable(&target.probe().await.expect_err("the server's certificate is untrusted")),
    }
}

/// Waits until a condition holds, for at most `limit`.
pub async fn wait_until(what: &str, limit: Duration, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(limit, waiting).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Retries until the attempt succeeds. Every failure until then must be classified as unavailable.
pub async fn retry_while_unavailable<T>(mut attempt: impl AsyncFnMut() -> Result<T, Failure>) -> T {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(failure) => {
                assert_unavailable(&failure);
                assert!(Instant::now() < deadline, "the target did not recover: {failure}");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Reads stored data back. Returns `None` if the system responds without data or with an error, which is how most report
/// a missing item. An unavailable system is retried, so that it does not look like a lost or a deleted item.
pub async fn fetch(target: &dyn Target, request: Request) -> Option<Bytes> {
    let attempt = async || match target.execute(request.clone()).await {
        Ok(response) => Ok(response.data),
        Err(failure) if failure.class() == FailureClass::Unavailable => Err(failure),
        Err(failure) => {
            eprintln!("nothing to read for {:?}: {failure}", request.metadata);
            Ok(None)
        }
    };

    retry_while_unavailable(attempt).await
}

fn assert_unavailable(failure: &Failure) {
    assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");
    assert!(!failure.to_string().contains("password\""), "{failure}");
    for secret in ["redis-password", "postgres-password", "wrong-password"] {
        assert!(!failure.to_string().contains(secret), "{failure}");
    }
}
