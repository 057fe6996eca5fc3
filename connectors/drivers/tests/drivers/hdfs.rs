//! `storage.hdfs` against HDFS.

use axum::http::StatusCode;
use kubemq_connectors::template::escape_path_segment;
use kubemq_connectors::{FailureClass, Target};
use kubemq_drivers::targets::hdfs::KIND;
use serde_json::{Value, json};

use crate::clouds::{call, client, listen, respond, run};
use crate::compliance::binding::{self, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{
    self, Properties, Subject, connected, extended, fetch, message, request, retry_while_unavailable, subject,
};
use crate::servers::hdfs::Hdfs;

fn name_node(port: u16) -> Properties {
    vec![("address", format!("http://127.0.0.1:{port}")), ("user", "app".into())]
}

/// Calls WebHDFS directly.
async fn web(method: reqwest::Method, port: u16, path_and_query: &str) -> Value {
    let url = format!("http://127.0.0.1:{port}/webhdfs/v1{path_and_query}&user.name=app");
    let response = client().request(method, url).send().await.unwrap().error_for_status().unwrap();
    serde_json::from_slice(&response.bytes().await.unwrap()).unwrap_or_default()
}

async fn list(port: u16, folder: &str) -> Vec<Value> {
    web(reqwest::Method::GET, port, &format!("{folder}?op=LISTSTATUS")).await["FileStatuses"]["FileStatus"]
        .as_array()
        .unwrap()
        .clone()
}

/// Waits until the DataNode has registered. The NameNode opens its port long before that.
async fn wait_for_data_node(port: u16) {
    let url = format!("http://127.0.0.1:{port}/jmx?qry=Hadoop:service=NameNode,name=FSNamesystemState");
    let is_live = async || {
        let state = crate::clouds::client().get(&url).send().await.ok()?.text().await.ok()?;
        state.contains("\"NumLiveDataNodes\" : 1").then_some(())
    };
    let registered = async {
        while is_live().await.is_none() {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(180), registered).await.expect("a live DataNode");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Hdfs::start().await;
    let port = server.name_node.port;
    wait_for_data_node(port).await;
    // As in KubeMQ, the address names the RPC port.
    let target = connected(
        &KIND,
        &extended(name_node(port), &[("address", "127.0.0.1:8020"), ("http_port", &port.to_string())]),
    )
    .await;
    retry_while_unavailable(async || target.execute(call("write_file file_path=/first overwrite=true", "x")).await)
        .await;
    Box::pin(operations_work_as_in_kubemq(&*target, port)).await;
    Box::pin(standby_is_skipped_and_lines_are_collected(&*target, port)).await;

    let write = |bytes: &[u8]| call("write_file file_path=/a overwrite=true", bytes);
    compliance::all(&Subject {
        read: Some(|| call("read_file file_path=/a", "")),
        ..subject(&KIND, port, name_node, write, call("read_file file_path=/missing", ""))
    })
    .await;
    let properties = |port| extended(name_node(port), &[("file_path", "/items/{body.id}")]);
    let read = async |id: &str| {
        let path = format!("/items/{}", escape_path_segment(id).replace(':', "%3A"));
        binding::text_of(&fetch(&*target, request(&[("method", "read_file"), ("file_path", &path)], b"")).await?)
    };
    let fill = |is_full: bool| {
        let quota = format!("/items?op=SETQUOTA&storagespacequota={}", if is_full { 1 } else { 1_u64 << 40 });
        tokio::task::block_in_place(|| {
            tokio::runtime::Handle::current().block_on(web(reqwest::Method::PUT, port, &quota))
        });
    };
    let rejected = Some(&*json!({"id": "x".repeat(300)}).to_string().leak());
    binding::all(&Store { kind: &KIND, server: port, properties, rejected }, read, Some(&fill)).await;

    let as_guest = extended(name_node(port), &[("user", "guest"), ("file_path", "/items/{body.id}")]);
    let deny = async |is_on: bool| {
        let change = format!("/items?op=SETPERMISSION&permission={}", if is_on { 755 } else { 777 });
        web(reqwest::Method::PUT, port, &change).await;
    };
    faults::waits(&KIND, &as_guest, Case::Denied, deny).await;
}

async fn operations_work_as_in_kubemq(target: &dyn Target, port: u16) {
    let failure = async |line: &str| {
        let failure = target.execute(call(line, "new")).await.unwrap_err();
        assert_ne!(failure.class(), FailureClass::Unavailable, "{line}: {failure}");
        failure.to_string()
    };
    // Other clients have lost or changed these characters, on the way to the DataNode too.
    let name = "a+b%20c;d=ä&?#";
    let folder = format!("/names/{name}");
    let path = format!("/names/{name}/{name}");
    respond(target, &format!("write_file file_path={path} file_mode=0640"), "old").await;
    assert!(failure(&format!("write_file file_path={path}")).await.contains("FileAlreadyExists"));
    assert_eq!(respond(target, &format!("read_file file_path={path}"), "").await.data.unwrap(), "old");
    let status = run(target, &format!("stat file_path={path}"), "").await;
    assert_eq!(json!([status["name"], status["size"], status["is_dir"]]), json!([name, 3, false]));
    assert!(failure(&format!("remove_file file_path={folder}")).await.contains("NotEmpty"));

    respond(target, &format!("rename_file file_path=names/moved old_file_path={path}"), "").await;
    respond(target, "mkdir file_path=/names/new file_mode=448", "").await;
    let listed: Vec<Value> =
        list(port, "/names").await.iter().map(|it| json!([it["pathSuffix"], it["permission"]])).collect();
    assert_eq!(json!(listed), json!([[name, "755"], ["moved", "640"], ["new", "700"]]));
    // The folder is empty, so the write that failed left nothing behind.
    respond(target, &format!("remove_file file_path={folder}"), "").await;
    failure(&format!("remove_file file_path={folder}")).await;
    failure("rename_file file_path=/b old_file_path=/missing").await;
    failure("read_file file_path=/names/../first").await;
}

async fn standby_is_skipped_and_lines_are_collected(target: &dyn Target, port: u16) {
    let reject = async || (StatusCode::FORBIDDEN, r#"{"RemoteException":{"exception":"StandbyException"}}"#);
    let standby = listen(axum::Router::new().fallback(reject)).await;
    let both = format!("http://127.0.0.1:{standby},http://127.0.0.1:{port}");
    let settings = [
        ("address", both.as_str()),
        ("file_path", "/lines/{channel}.jsonl"),
        ("format", "jsonl"),
        ("file_mode", "0640"),
    ];
    let lines = connected(&KIND, &extended(name_node(port), &settings)).await;
    assert_eq!(lines.execute_unordered(&[message("a", b"1"), message("b", b"{\n}")]).await.iter().flatten().count(), 2);
    let [file] = &list(port, "/lines").await[..] else { panic!("one file is written") };
    assert_eq!(file["permission"], "640");
    let read = format!("read_file file_path=/lines/{}", file["pathSuffix"].as_str().unwrap());
    assert_eq!(respond(target, &read, "").await.data.unwrap(), "1\n{ }\n");

    let by_id = connected(&KIND, &extended(name_node(port), &[("file_path", "/ids/{message_id}")])).await;
    by_id.execute(message("postgres:outbox:17", b"x")).await.unwrap();
    assert_eq!(list(port, "/ids").await[0]["pathSuffix"], "postgres%3Aoutbox%3A17");
}
