//! No database or cache accepts a CA together with a setting that would leave it unused.

use kubemq_connectors::FailureClass;

use crate::kinds::target;
use crate::servers::certificates::Certificates;
use crate::servers::folder;

#[tokio::test]
async fn ca_with_an_unverified_connection_is_rejected() {
    let ca = Certificates::new(folder().path()).ca;
    let mongodb = |host| vec![("host", host), ("database", "d"), ("collection", "c")];

    for (kind, mut settings) in [
        ("stores.postgres", vec![("connection", "postgres://127.0.0.1:1?sslmode=disable")]),
        ("stores.postgres", vec![("connection", "host=127.0.0.1 port=1 sslmode=allow")]),
        ("stores.postgres", vec![("connection", "host=127.0.0.1 port=1 sslmode=prefer")]),
        ("stores.mysql", vec![("connection", "u@(127.0.0.1:1)/d?tls=false")]),
        ("stores.mysql", vec![("connection", "u@(127.0.0.1:1)/d?tls=skip-verify")]),
        ("stores.mysql", vec![("connection", "mysql://u@127.0.0.1:1/d?ssl-mode=PREFERRED")]),
        ("stores.mssql", vec![("connection", "server=127.0.0.1,1;uid=u;encrypt=false")]),
        ("stores.mssql", vec![("connection", "server=127.0.0.1,1;uid=u;encrypt=disable")]),
        ("stores.mssql", vec![("connection", "server=127.0.0.1,1;uid=u;TrustServerCertificate=true")]),
        ("stores.mongodb", mongodb("mongodb://127.0.0.1:1/?tls=false")),
        ("stores.mongodb", mongodb("mongodb://127.0.0.1:1/?tlsInsecure=true")),
        ("stores.mongodb", mongodb("mongodb://127.0.0.1:1/?tlsallowinvalidcertificates=true")),
        ("stores.cassandra", vec![("hosts", "127.0.0.1:1"), ("insecure", "true")]),
        ("stores.elasticsearch", vec![("urls", "https://127.0.0.1:1, http://127.0.0.1:2")]),
        ("stores.consulkv", vec![("address", "http://127.0.0.1:1")]),
        ("storage.hdfs", vec![("address", "127.0.0.1:1"), ("http_port", "1"), ("user", "u")]),
        ("cache.redis", vec![("url", "redis://127.0.0.1:1")]),
        ("cache.redis", vec![("url", "rediss://127.0.0.1:1/#insecure")]),
    ] {
        let case = format!("{kind} {settings:?}");
        settings.push(("ca_cert", &ca));

        let failure = target(kind, &settings).await.err().expect(&case);
        let is_explained = failure.class() == FailureClass::Permanent && failure.to_string().contains("`ca_cert`");
        assert!(is_explained, "{case}: {failure}");
    }
}
