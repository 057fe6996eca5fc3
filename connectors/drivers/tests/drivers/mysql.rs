//! `stores.mysql` and the other kinds that use its protocol, against MariaDB or MySQL.

use kubemq_connectors::{FailureClass, Fault};
use kubemq_drivers::targets::sql::{MYSQL, PERCONA, SINGLESTORE};
use serde_json::{Value, json};
use sqlx::mysql::MySqlConnectOptions;
use sqlx::{ConnectOptions as _, Executor as _};

use crate::compliance;
use crate::compliance::binding::{self, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, message, request};
use crate::servers::line::FaultProxy;
use crate::servers::mysql::Mysql;
use crate::servers::uses_current_release;
use crate::sql::{item_text, rows, run};

fn properties(port: u16) -> Properties {
    vec![("connection", Mysql::address(port))]
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn all_kinds_pass_the_compliance_suite() {
    let server = Mysql::start().await;
    for kind in [&MYSQL, &PERCONA, &SINGLESTORE] {
        compliance::all(&Subject {
            kind,
            server: server.process.port,
            properties,
            bad_credentials: Some(|port| {
                vec![("connection", format!("tester:wrong-password@(127.0.0.1:{port})/store"))]
            }),
            prepare: vec![request(
                &[("method", "exec")],
                b"drop table if exists t; create table t (id int primary key, data longtext)",
            )],
            write: |bytes| {
                use base64::Engine as _;
                let text = base64::engine::general_purpose::STANDARD.encode(bytes);
                request(&[("method", "exec")], format!("replace into t values (1, '{text}')").as_bytes())
            },
            read: Some(|| request(&[("method", "query")], b"select data from t")),
            bytes: |response| {
                use base64::Engine as _;
                let text = rows(response)[0]["data"].as_str().expect("there is a row").to_owned();
                base64::engine::general_purpose::STANDARD.decode(text).expect("valid base64")
            },
            rejected: request(&[("method", "query")], b"select * from missing"),
        })
        .await;
    }
    let address = format!("{}?tls=true", Mysql::address(server.process.port));
    let tls = TlsProperties::new(vec![("connection", address)], &server.certificates.ca);
    compliance::certificates_are_checked(&MYSQL, &tls).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn column_values_are_converted_without_loss() {
    let server = Mysql::start().await;
    let target = connected(&MYSQL, &properties(server.process.port)).await;
    let create =
        "create table v (a tinyint(1), b tinyint, c int, d bigint unsigned, e decimal(40,4), f double, g float,
        h datetime(6), i date, j time, k year, l varchar(9), m varbinary(9), n bit(9), o enum('x','y'), p timestamp);
        insert into v values (1, -5, 42, 18446744073709551615, 123456789012345678901234567890.1200, 0.1, 1.5,
        '2020-01-02 03:04:05.678', '1969-07-20', '-100:00:01', 2020, 'ä', x'00ff', b'100000001', 'y', null)";
    target.execute(request(&[("method", "exec")], create.as_bytes())).await.unwrap();
    let response = target.execute(request(&[("method", "query")], b"select * from v")).await.unwrap();
    let expected = r#"[{"a":true,"b":-5,"c":42,"d":18446744073709551615,"e":"123456789012345678901234567890.1200","f":0.1,"g":1.5,"h":"2020-01-02T03:04:05.678Z","i":"1969-07-20T00:00:00Z","j":"-100:00:01","k":2020,"l":"ä","m":"AP8=","n":257,"o":"y","p":null}]"#;
    assert_eq!(response.data.unwrap(), expected);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn values_are_never_interpreted_as_sql() {
    let server = Mysql::start().await;
    let requests = connected(&MYSQL, &properties(server.process.port)).await;
    let run = async |metadata: &[(&str, &str)], sql: &str| requests.execute(request(metadata, sql.as_bytes())).await;
    run(
        &[("method", "exec")],
        "create table orders (id varchar(40) primary key, body text, total decimal(10,2), raw blob)",
    )
    .await
    .unwrap();
    let mut binding = properties(server.process.port);
    let insert = "INSERT IGNORE INTO orders VALUES (:message_id, :body, :body.total, :body)";
    binding.push(("statement", insert.into()));
    let target = connected(&MYSQL, &binding).await;
    let body = r#"{"total":12.5,"text":"it's \"; drop table orders; --"}"#;
    for affected in ["1", "0"] {
        let done = target.execute(message("m1", body.as_bytes())).await.unwrap();
        assert_eq!(done.metadata["rows_affected"], affected);
    }
    let parameters = json!({"body": body}).to_string();
    let select = "select id, total from orders where body = :body";
    let found = run(&[("method", "query"), ("parameters", &parameters)], select).await.unwrap();
    assert_eq!(rows(&found), json!([{"id":"m1","total":"12.50"}]));
    for level in ["read_uncommitted", "serializable"] {
        let metadata = [("method", "transaction"), ("isolation_level", level)];
        let half = run(&metadata, "delete from orders; insert into orders (id) values ('a'), ('a')").await.unwrap_err();
        assert_eq!(half.class(), FailureClass::Retryable, "{half}");
    }
    assert_eq!(rows(&run(&[("method", "query")], "select count(*) as n from orders").await.unwrap()), json!([{"n":1}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn table_passes_the_binding_suite() {
    let server = Mysql::start().await;
    let requests = connected(&MYSQL, &properties(server.process.port)).await;
    let table = "create table items (id varbinary(99) primary key, text varchar(20)) character set utf8mb4";
    run(&*requests, "exec", table).await;
    let store = Store {
        kind: &MYSQL,
        server: server.process.port,
        properties: |port| extended(properties(port), &[("table", "items"), ("key", "id")]),
        rejected: Some(r#"{"id":"x","text":"too long for its column"}"#),
    };
    let read = async |id: &str| item_text(&*requests, id).await;
    binding::all(&store, read, None).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn values_keep_their_types_and_a_timeout_cancels() {
    let server = Mysql::start().await;
    let with = |more| extended(properties(server.process.port), more);
    let requests = connected(&MYSQL, &with(&[])).await;
    let tables =
        "create table t (paid boolean, big bigint unsigned, sum decimal(30,18), tiny tinyint(1) unsigned, at time);
        create procedure slow() update t set big = 0 where sleep(20) = 0";
    run(&*requests, "exec", tables).await;
    let insert = [("statement", "INSERT INTO t VALUES (:body.paid, :body.big, 1 + :body.sum, 200, '-03:04:05')")];
    let body = br#"{"paid":true,"big":18446744073709551615,"sum":0.234567890123456789}"#;
    connected(&MYSQL, &with(&insert)).await.execute(message("m1", body)).await.unwrap();
    let expected =
        json!([{"paid": true, "big": u64::MAX, "sum": "1.234567890123456789", "tiny": 200, "at": "-03:04:05"}]);
    assert_eq!(run(&*requests, "query", "select * from t").await, expected);

    let slow = connected(&MYSQL, &with(&[("statement", "CALL slow()"), ("timeout_seconds", "1")])).await;
    let failure = slow.execute(message("m2", b"")).await.unwrap_err();
    assert!(failure.is_ambiguous(), "{failure}");
    let running = "select id from information_schema.processlist where state = 'User sleep'";
    assert_eq!(run(&*requests, "query", running).await, Value::Null);
    assert_eq!(run(&*requests, "query", "select * from t").await, expected);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn locks_and_missing_partitions_are_never_the_fault_of_a_message() {
    let server = Mysql::start().await;
    let port = server.process.port;
    let login = MySqlConnectOptions::new().host("127.0.0.1").port(port).username("tester").password(Mysql::PASSWORD);
    let mut holder = login.database("store").connect().await.unwrap();
    let tables = "create table t (n int) engine = InnoDB; insert into t values (0);
        create table parted (id int) partition by range (id) (partition low values less than (10))";
    holder.execute(sqlx::raw_sql(tables)).await.unwrap();

    let settings = [("statement", "update t set n = n + 1"), ("timeout_seconds", "11")];
    let target = connected(&MYSQL, &extended(properties(port), &settings)).await;
    for (lock, unlock) in [("begin; select * from t for update", "commit"), ("lock tables t read", "unlock tables")] {
        holder.execute(sqlx::raw_sql(lock)).await.unwrap();
        let failure = target.execute(message("m", b"")).await.unwrap_err();
        assert_eq!(failure.fault(), Fault::Availability, "{lock}: {failure}");
        assert!(failure.to_string().contains("holds the lock"), "{lock}: {failure}");

        holder.execute(sqlx::raw_sql(unlock)).await.unwrap();
        target.execute(message("m", b"")).await.unwrap();
    }

    let parted = connected(&MYSQL, &extended(properties(port), &[("table", "parted")])).await;
    let add_partition = sqlx::raw_sql("alter table parted add partition (partition high values less than (20))");
    crate::sql::waits_at_the_row_without_a_partition(&*parted, holder.execute(add_partition)).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn table_respects_its_indexes_engine_and_types() {
    let server = Mysql::start().await;
    let base = || properties(server.process.port);
    let requests = connected(&MYSQL, &base()).await;
    let tables = "create table users (id int, shop int, email varchar(9) unique, name text, primary key (id, shop));
        create table single (id varchar(9) primary key, email varchar(9) unique);
        create table loose (id int, n int, index (id));
        create table isam (id int check (id <> 2)) engine=MyISAM;
        create table typed (id int primary key, doc json, at datetime(3), day date, twice int as (id * 2))";
    run(&*requests, "exec", tables).await;
    let select = async |sql: &str| run(&*requests, "query", sql).await;
    let body = |value: Value| message("m", value.to_string().as_bytes());

    for (on_conflict, name) in [("ignore", "Ada"), ("update", "Eve")] {
        let settings = [("table", "users"), ("key", "shop,id"), ("on_conflict", on_conflict)];
        let target = connected(&MYSQL, &extended(base(), &settings)).await;
        let user = |id: u32, name: &str| body(json!({"id": id, "shop": 1, "email": "a@x", "name": name}));
        target.execute(user(1, "Ada")).await.unwrap();
        target.execute(user(1, "Eve")).await.unwrap();
        let failure = target.execute(user(2, "Bob")).await.unwrap_err();
        assert!(failure.class() == FailureClass::Permanent && failure.to_string().contains("unique"), "{failure}");
        assert_eq!(select("select id, name from users").await, json!([{"id": 1, "name": name}]));
    }
    let target = connected(&MYSQL, &extended(base(), &[("table", "single"), ("key", "id")])).await;
    let batch = |rows: [(&str, &str); 2]| rows.map(|(id, email)| body(json!({"id": id, "email": email})));
    for (rows, confirmed) in
        [([("a", "1"), ("b", "2")], 2), ([("a", "3"), ("b", "4")], 2), ([("a", "5"), ("c", "4")], 0)]
    {
        assert_eq!(target.execute_batch(&batch(rows)).await.confirmed.len(), confirmed, "{rows:?}");
    }
    assert_eq!(select("select email from single order by id").await, json!([{"email": "3"}, {"email": "4"}]));

    let target = connected(&MYSQL, &extended(base(), &[("table", "loose"), ("key", "id")])).await;
    let failure = target.execute(body(json!({"id": 1}))).await.unwrap_err();
    assert!(failure.class() == FailureClass::Unavailable && failure.to_string().contains("unique"), "{failure}");
    run(&*requests, "exec", "create unique index once on loose (id)").await;
    target.execute(body(json!({"id": 1}))).await.unwrap();

    let target = connected(&MYSQL, &extended(base(), &[("table", "isam")])).await;
    let outcome = target.execute_batch(&[0, 1, 2, 3].map(|id| body(json!({"id": id})))).await;
    assert_eq!((outcome.confirmed.len(), select("select id from isam").await), (2, json!([{"id": 0}, {"id": 1}])));

    let typed = extended(base(), &[("table", "typed"), ("key", "id")]);
    let failure = connected(&MYSQL, &typed).await.execute(body(json!({"id": 1, "twice": 7}))).await.unwrap_err();
    assert!(failure.is_setup() && failure.to_string().contains("generates itself"), "{failure}");

    let target = connected(&MYSQL, &extended(typed, &[("ignore_fields", "twice")])).await;
    let time = "2024-06-01T02:00:00.25+09:00";
    target.execute(body(json!({"id": 1, "doc": "123", "at": time, "day": time, "twice": 7}))).await.unwrap();
    assert_eq!(
        select("select json_type(doc) as doc, at, day, twice from typed").await,
        json!([{"doc": "STRING", "at": "2024-05-31T17:00:00.25Z", "day": "2024-06-01T00:00:00Z", "twice": 2}])
    );
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn no_value_becomes_another() {
    let server = Mysql::start().await;
    let base = || properties(server.process.port);
    let admin = connected(&MYSQL, &base()).await;
    let setup = "create table t (state enum('0','1','2'), color enum('red','blue'), day date, n int, word varchar(4),
            bits bit(8), big longtext);
        set global sql_mode = '', autocommit = 0, max_allowed_packet = 1048576";
    run(&*admin, "exec", setup).await;
    let admin = connected(&MYSQL, &base()).await;
    let statement =
        "insert into t values (:body.state, :body.color, :body.day, :body.n, :body.word, :body.bits, :body.big)";
    for mode in [("table", "t"), ("statement", statement)] {
        run(&*admin, "exec", "delete from t").await;
        let target = connected(&MYSQL, &extended(base(), &[mode])).await;
        target.execute(message("m", br#"{"state":1,"n":5.0,"word":true,"bits":"1"}"#)).await.unwrap();
        for changed in [
            json!({"color": 1}),
            json!({"color": "2"}),
            json!({"day": 20115}),
            json!({"n": 1.5}),
            json!({"word": "too long"}),
            json!({"big": "x".repeat(8 << 20)}),
        ] {
            let failure = target.execute(message("m", changed.to_string().as_bytes())).await.unwrap_err();
            assert_eq!(failure.class(), FailureClass::Permanent, "{failure}");
        }
        let stored = run(&*admin, "query", "select state, n, word, bits from t").await;
        assert_eq!(stored, json!([{"state": "1", "n": 5, "word": "true", "bits": 1}]));
    }
    let address = format!("{}?sql_mode=ANSI_QUOTES&parseTime=true&of_no_server=1", Mysql::address(server.process.port));
    let own_mode =
        connected(&MYSQL, &vec![("connection", address), ("statement", "select @@sql_mode as m".into())]).await;
    assert_eq!(rows(&own_mode.execute(message("m", b"")).await.unwrap()), json!([{"m": "ANSI_QUOTES"}]));
}

/// In MySQL, the first login of a user without TLS needs the server's RSA key.
#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn restricted_user_logs_in_without_tls_and_set_up_faults_cost_no_message() {
    let server = Mysql::start().await;
    let admin = connected(&MYSQL, &properties(server.process.port)).await;
    let schema = "create table t (id varchar(40), text text) character set utf8mb4;
        create user app identified by 'a password of more than 20 bytes'; grant select, insert on store.t to app";
    run(&*admin, "exec", schema).await;
    let login = |password: &str| {
        let connection = format!("app:{password}@(127.0.0.1:{})/store?tls=false", server.process.port);
        vec![("connection", connection), ("table", "t".to_owned())]
    };
    let failure = compliance::connect(&MYSQL, &login("wrong")).await.unwrap().probe().await.unwrap_err();
    assert!(failure.fault() == Fault::Setup && failure.to_string().contains("Access denied"), "{failure}");
    for (case, break_it, repair) in [
        (Case::Denied, "revoke insert on store.t from app", "grant insert on store.t to app"),
        (Case::Missing, "rename table t to gone", "rename table gone to t"),
        (Case::Full, "set global read_only = 1", "set global read_only = 0"),
    ] {
        let set_fault = async |is_on| drop(run(&*admin, "exec", if is_on { break_it } else { repair }).await);
        faults::waits(&MYSQL, &login("a password of more than 20 bytes"), case, set_fault).await;
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn first_login_without_tls_succeeds_or_says_what_to_change() {
    let server = Mysql::start().await;
    let admin = connected(&MYSQL, &properties(server.process.port)).await;
    let tcp = format!("tcp(127.0.0.1:{})", server.process.port);
    let socket = format!("unix({})", server.socket().display());
    let log_in = async |connection: String| {
        compliance::connect(&MYSQL, &vec![("connection", connection)]).await.unwrap().probe().await
    };

    let plugins: &[&str] =
        if uses_current_release() { &["caching_sha2_password", "sha256_password"] } else { &["mysql_native_password"] };
    for plugin in plugins {
        let method = if uses_current_release() { format!("with {plugin}") } else { String::new() };
        run(&*admin, "exec", &format!("create user {plugin} identified {method} by 'secret'")).await;
        log_in(format!("{plugin}:secret@{tcp}/?tls=false")).await.expect(plugin);
    }

    run(&*admin, "exec", "create user app@localhost identified by 'secret'").await;
    // MariaDB accepts the correct password.
    let password = if uses_current_release() { "secret" } else { "wrong" };
    let failure = log_in(format!("app:{password}@{socket}/?tls=false")).await.unwrap_err();
    assert!(failure.fault() == Fault::Setup && failure.to_string().contains("only over TLS"), "{failure}");
    log_in(format!("app:secret@{socket}/")).await.unwrap();
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn tombstones_delete() {
    let server = Mysql::start().await;
    let tables = "create table items (id varchar(50) primary key, text text);
        create table pairs (shop varchar(5), number int, primary key (shop, number))";
    let admin = connected(&MYSQL, &properties(server.process.port)).await;
    admin.execute(request(&[("method", "exec")], tables.as_bytes())).await.unwrap();
    compliance::tombstones::delete_rows(&MYSQL, properties(server.process.port)).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn tombstone_with_text_deletes_no_row_with_a_decimal_key() {
    let server = Mysql::start().await;
    let admin = connected(&MYSQL, &properties(server.process.port)).await;
    admin.execute(request(&[("method", "exec")], b"create table items (id decimal(20) primary key)")).await.unwrap();
    let mirror = [("table", "items"), ("key", "id"), ("delete_on_tombstone", "true")];
    let mirror = extended(properties(server.process.port), &mirror);
    let records = [0, 12, 13].map(|id| json!({"id": id}).to_string());
    let binding = binding::RunningBinding::start(&MYSQL, &mirror, &records).await;
    for key in ["abc", "12-eu", "13"] {
        binding.memory.put("in", "", &[("kafka.key", key), ("kafka.tombstone", "true")]);
    }
    binding.drained().await;
    assert_eq!(binding.dead_letters().len(), 2);
    let left = admin.execute(request(&[("method", "query")], b"select id from items order by id")).await.unwrap();
    assert_eq!(rows(&left), json!([{"id": "0"}, {"id": "12"}]));
    binding.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn late_write_has_no_effect() {
    let server = Mysql::start().await;
    let proxy = FaultProxy::to(server.process.port).await;
    let target = connected(&MYSQL, &properties(proxy.port)).await;

    let sessions = "select id from information_schema.processlist where user = 'tester'";
    crate::sql::late_write_has_no_effect(&*target, &proxy, sessions).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn field_without_a_column_waits_for_it() {
    let server = Mysql::start().await;
    let requests = connected(&MYSQL, &properties(server.process.port)).await;
    run(&*requests, "exec", "create table t (id int primary key)").await;

    crate::sql::field_waits_for_its_column(&MYSQL, properties(server.process.port), &*requests).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn new_owner_ends_only_the_sessions_of_the_former_one() {
    let server = Mysql::start().await;
    let admin = connected(&MYSQL, &properties(server.process.port)).await;
    let schema = "create table t (n int); insert into t values (0);
        create user app@'%' identified by 'app'; grant select, update on t to app@'%'";
    run(&*admin, "exec", schema).await;

    let as_app = |port| vec![("connection", format!("app:app@(127.0.0.1:{port})/store"))];
    let sessions = "select id from information_schema.processlist where user = 'app' order by id";
    crate::sql::former_owner_is_fenced(&MYSQL, server.process.port, as_app, &*admin, sessions).await;
}
