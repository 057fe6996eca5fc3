//! A stand-in for the XML interface of S3 and Google, whose responses a test can replace.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::runtime;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio_rustls::TlsAcceptor;

pub(super) struct Request {
    /// The request line and the headers.
    pub(super) head: String,
    pub(super) method: String,
    /// The object's name in the bucket `acme`. It is empty in a listing.
    pub(super) key: String,
    pub(super) body: Vec<u8>,
    /// Whether the bucket has that object.
    pub(super) exists: bool,
    query: String,
}

impl Request {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    fn parameter(&self, name: &str) -> &str {
        self.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }
}

pub(super) struct Response {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

impl Response {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: String::new(), body: body.into() }
    }

    pub(super) fn error(status: u16, code: &str) -> Self {
        Self::new(status, format!("<Error><Code>{code}</Code></Error>"))
    }
}

/// Returns another response than the usual one, if the store has a peculiarity.
type Rule = Box<dyn Fn(&Request) -> Option<Response> + Send + Sync>;

struct Shared {
    rule: Mutex<Rule>,
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
}

/// The bucket `acme` on a loopback port. It also acts as a proxy for any host.
pub(super) struct Store {
    pub(super) url: String,
    shared: Arc<Shared>,
    _accepting: AbortOnDrop<()>,
}

impl Store {
    pub(super) fn start(rule: impl Fn(&Request) -> Option<Response> + Send + Sync + 'static) -> Self {
        Self::listen(Box::new(rule), None)
    }

    pub(super) fn with_tls(tls: TlsAcceptor) -> Self {
        Self::listen(Box::new(|_: &Request| None), Some(tls))
    }

    fn listen(rule: Rule, tls: Option<TlsAcceptor>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (socket, port) = free_port();
        let listener = socket.listen(64).unwrap();
        let shared = Arc::new(Shared { rule: Mutex::new(rule), objects: Mutex::default() });

        let served = Arc::clone(&shared);
        let accepting = runtime().tasks.spawn("store", OnFailure::Log, async move {
            let served = &*served;
            let tls = tls.as_ref();
            let mut connections = FuturesUnordered::new();
            loop {
                tokio::select! {
                    Ok((client, _)) = listener.accept() => connections.push(async move {
                        match tls {
                            Some(tls) => served.serve(tls.accept(client).await.ok()?).await,
                            None => served.serve(client).await,
                        }
                    }),
                    Some(_) = connections.next() => {}
                }
            }
        });
        Self { url: format!("{scheme}://127.0.0.1:{port}"), shared, _accepting: accepting.abort_on_drop() }
    }

    pub(super) fn set_rule(&self, rule: impl Fn(&Request) -> Option<Response> + Send + Sync + 'static) {
        *self.shared.rule.lock() = Box::new(rule);
    }

    /// Returns the names of the objects that start with this.
    pub(super) fn names(&self, prefix: &str) -> Vec<String> {
        self.shared.objects.lock().keys().filter(|name| name.starts_with(prefix)).cloned().collect()
    }
}

impl Shared {
    /// Responds to one request.
    async fn serve(&self, client: impl AsyncRead + AsyncWrite + Unpin) -> Option<()> {
        let mut client = BufReader::new(client);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            client.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
        }

        let mut request = self.parse(head)?;
        request.body = vec![0; request.header("content-length").map_or(0, |length| length.parse().unwrap())];
        client.read_exact(&mut request.body).await.ok()?;

        let replaced = (*self.rule.lock())(&request);
        let Response { status, headers, body } = replaced.unwrap_or_else(|| self.usual_response(request));
        let head = format!(
            "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\nlast-modified: Mon, 04 Jan 2027 12:00:00 GMT\r\n\
             {headers}content-length: {}\r\n\r\n",
            body.len()
        );
        client.write_all(&[head.into_bytes(), body].concat()).await.ok()?;
        client.shutdown().await.ok()
    }

    fn parse(&self, head: String) -> Option<Request> {
        let mut words = head.split(' ');
        let method = words.next()?.to_owned();
        let target = words.next()?.replace("%2F", "/").replace("%2E", ".").replace("%2D", "-");
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));

        // The name follows `acme` in the path, or the host name in a request to a proxy.
        let path = path.strip_prefix("http:/").unwrap_or(path);
        let key = path.splitn(3, '/').nth(2).unwrap_or_default().to_owned();
        let exists = self.objects.lock().contains_key(&key);
        Some(Request { head, method, key, body: Vec::new(), exists, query: query.to_owned() })
    }

    fn usual_response(&self, request: Request) -> Response {
        let mut objects = self.objects.lock();

        match request.method.as_str() {
            "PUT" => {
                objects.insert(request.key, request.body);
                Response::new(200, "")
            }
            "DELETE" => {
                objects.remove(&request.key);
                Response::new(204, "")
            }
            _ if request.key.is_empty() => listing(&objects, &request),
            _ => {
                objects.get(&request.key).map_or(Response::error(404, "NoSuchKey"), |object| range_of(object, &request))
            }
        }
    }
}

/// Like some stores, it ends the only page with an empty token.
fn listing(objects: &BTreeMap<String, Vec<u8>>, request: &Request) -> Response {
    let mut xml = "<ListBucketResult><IsTruncated>false</IsTruncated><NextContinuationToken/>".to_owned();

    for (name, content) in objects {
        if name.strip_prefix(request.parameter("prefix")).is_some_and(|rest| !rest.contains('/')) {
            xml += &format!(
                "<Contents><Key>{name}</Key><Size>{}</Size><LastModified>2027-01-04T12:00:00Z</LastModified></Contents>",
                content.len()
            );
        }
    }
    Response::new(200, xml + "</ListBucketResult>")
}

fn range_of(object: &[u8], request: &Request) -> Response {
    let range = request.header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
    let Some((first, last)) = range else { return Response::new(200, object) };
    let first: usize = first.parse().unwrap();
    if first >= object.len() {
        return Response::error(416, "InvalidRange");
    }

    let last = last.parse::<usize>().unwrap().min(object.len() - 1);
    let headers = format!("content-range: bytes {first}-{last}/{}\r\n", object.len());
    Response { headers, ..Response::new(206, &object[first..=last]) }
}
