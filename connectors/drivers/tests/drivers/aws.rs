//! The AWS kinds against moto.

use kubemq_connectors::FailureClass;
use kubemq_drivers::sources;
use kubemq_drivers::targets::aws::{athena, dynamodb, events, kinesis, lambda, logs, metrics, redshift, sns, sqs};
use serde_json::{Value, json};

use crate::brokers::{self, Broker, RunningSource, tagged};
use crate::clouds::{self, call, mapped, respond, run, send_batch};
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::{self, Properties, connected, extended, subject};
use crate::servers::clouds::Emulator;
use crate::servers::line::FaultProxy;

const QUEUE: &str = "http://127.0.0.1:1/123456789012/orders";
const TOPIC: &str = "arn:aws:sns:us-east-1:123456789012:orders";
const TRUST: &str = r#"{"Version":"2012-10-17","Statement":[
    {"Effect":"Allow","Principal":{"Service":"lambda.amazonaws.com"},"Action":"sts:AssumeRole"}]}"#;

fn aws(port: u16) -> Properties {
    let keys = [("region", "us-east-1"), ("aws_key", "key"), ("aws_secret_key", "secret")];
    extended(vec![("endpoint", format!("http://127.0.0.1:{port}"))], &keys)
}

/// Calls moto without the code under test. It takes the service from the signature, and does not check the rest.
async fn post(port: u16, service: &str, headers: &[(&str, &str)], body: String) -> String {
    let scope = format!("Credential=key/20250101/us-east-1/{service}/aws4_request");
    let mut request = clouds::client().post(format!("http://127.0.0.1:{port}/")).body(body);
    request = request.header("authorization", format!("AWS4-HMAC-SHA256 {scope}, SignedHeaders=host, Signature=0"));
    let response = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)).send().await;
    let response = response.unwrap();
    let status = response.status();
    let text = response.text().await.unwrap();
    assert!(status.is_success(), "{text}");
    text
}

async fn form(port: u16, service: &str, pairs: &[(&str, &str)]) -> String {
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    post(port, service, &[("content-type", "application/x-www-form-urlencoded")], body).await
}

async fn json_call(port: u16, service: &str, target: &str, input: Value) -> Value {
    let headers = [("content-type", "application/x-amz-json-1.0"), ("x-amz-target", target)];
    post(port, service, &headers, input.to_string()).await.parse().unwrap_or_default()
}

async fn configure(port: u16, path: &str, format: &str, body: &'static str) {
    let request = clouds::client().post(format!("http://127.0.0.1:{port}/moto-api/{path}"));
    request.header("content-type", format).body(body).send().await.unwrap().error_for_status().unwrap();
}

/// Takes up to ten messages from a queue.
async fn receive(port: u16, queue: &str) -> Vec<Value> {
    let input = json!({"QueueUrl": queue, "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"]});
    json_call(port, "sqs", "AmazonSQS.ReceiveMessage", input).await["Messages"].as_array().cloned().unwrap_or_default()
}

async fn with_queue() -> Emulator {
    let moto = Emulator::aws().await;
    json_call(moto.port, "sqs", "AmazonSQS.CreateQueue", json!({"QueueName": "orders"})).await;
    moto
}

fn column(list: &Value, name: &str) -> Value {
    list.as_array().unwrap_or_else(|| panic!("{list} is not a list")).iter().map(|item| item[name].clone()).collect()
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn sqs_target() {
    let moto = with_queue().await;
    let port = moto.port;
    let queue = format!("queue={QUEUE}");
    let requests = connected(&sqs::KIND, &aws(port)).await;
    let sent = respond(&*requests, &format!("{queue} delay=0 tags={{\"a\":\"b\"}}"), "now").await;
    respond(&*requests, &queue, "after KubeMQ's default delay").await;
    let first = receive(port, QUEUE).await.remove(0);
    assert_eq!((&first["Body"], &first["MessageAttributes"]["a"]["StringValue"]), (&json!("now"), &json!("b")));
    assert_eq!(first["MessageId"], sent.metadata["event_id"]);

    let fifo = json!({"QueueName": "orders.fifo", "Attributes": {"FifoQueue": "true"}});
    json_call(port, "sqs", "AmazonSQS.CreateQueue", fifo).await;
    let url = format!("{QUEUE}.fifo");
    let properties = extended(aws(port), &[("queue", &url), ("message_group_id", "{channel}")]);
    let binding = RunningBinding::start(&sqs::KIND, &properties, &["a", "\0", "b", "", "a"].map(String::from)).await;
    binding.drained().await;
    assert_eq!(binding.dead_letters(), ["\0", ""]);
    binding.stop().await;
    let target = connected(&sqs::KIND, &properties).await;
    assert_eq!([send_batch(&*target, &["again"]).await, send_batch(&*target, &["again"]).await], [1, 1]);
    assert_eq!(column(&receive(port, &url).await.into(), "Body"), json!(["a", "b", "a", "again"]));

    let other_group = extended(properties.clone(), &[("message_group_id", "g")]);
    let other_group = connected(&sqs::KIND, &extended(other_group, &[("message_deduplication_id", "d")])).await;
    other_group.execute(tagged(b"x", &[])).await.unwrap();
    let from = extended(aws(port), &[("queue", &url), ("wait_time_seconds", "1")]);
    let mut source = RunningSource::open(&sources::sqs::KIND, &from).await;
    let key = brokers::ordering_key(&sources::sqs::KIND, &from, &source.next().await).await;
    assert_eq!(key.as_deref(), Some("g"));
    source.stop().await;

    let missing = connected(&sqs::KIND, &extended(aws(port), &[("queue", &format!("{QUEUE}-missing"))])).await;
    assert_eq!(missing.execute(tagged(b"x", &[])).await.unwrap_err().class(), FailureClass::Unavailable);
    let write = |_: &[u8]| call(&format!("queue={QUEUE}"), "x");
    compliance::all(&subject(&sqs::KIND, port, aws, write, call(&format!("{queue}-missing"), "x"))).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn sqs_source() {
    let moto = with_queue().await;
    let proxy = FaultProxy::to(moto.port).await;
    let polling = [("queue", QUEUE), ("visibility_timeout", "10"), ("wait_time_seconds", "1")];
    let broker = Broker {
        target: &sqs::KIND,
        target_properties: extended(aws(moto.port), &[("queue", QUEUE)]),
        source: &sources::sqs::KIND,
        source_properties: extended(aws(proxy.port), &polling),
    };
    clouds::leased_source(&broker, &proxy, "sqs").await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn signatures_are_accepted_by_another_implementation() {
    let moto = with_queue().await;
    let port = moto.port;
    let user = ("UserName", "app");
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}"#;
    form(port, "iam", &[("Action", "CreateUser"), user]).await;
    form(port, "iam", &[("Action", "PutUserPolicy"), user, ("PolicyName", "all"), ("PolicyDocument", policy)]).await;
    let created = form(port, "iam", &[("Action", "CreateAccessKey"), user]).await;
    let element = |name: &str| created.split(&format!("<{name}>")).nth(1).unwrap().split('<').next().unwrap();
    configure(port, "reset-auth", "text/plain", "0").await;
    for kind in [&sqs::KIND, &sns::KIND] {
        let with =
            |secret: &str| extended(aws(port), &[("aws_key", element("AccessKeyId")), ("aws_secret_key", secret)]);
        let line = if kind.about.name == "aws.sqs" { format!("queue={QUEUE}") } else { "list_topics".to_owned() };
        respond(&*connected(kind, &with(element("SecretAccessKey"))).await, &line, "x").await;
        let wrong = compliance::connect(kind, &with("wrong-password")).await.unwrap();
        for failure in [wrong.probe().await.unwrap_err(), wrong.execute(call(&line, "x")).await.unwrap_err()] {
            assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");
        }
    }
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn dynamodb_works() {
    let moto = Emulator::aws().await;
    let port = moto.port;
    let target = connected(&dynamodb::KIND, &aws(moto.port)).await;
    let table = json!({
        "TableName": "orders", "BillingMode": "PAY_PER_REQUEST", "Tags": null,
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    });
    let created = run(&*target, "create_table", &table.to_string()).await;
    assert!(created["TableDescription"]["CreationDateTime"].as_str().unwrap().ends_with('Z'), "{created}");
    let key = |id: &str| json!({"TableName": "orders", "Key": {"id": {"S": id}}});
    let get = async |id: &str| run(&*target, "get_item", &key(id).to_string()).await["Item"].clone();
    run(&*target, "insert_item table_name=orders", r#"{"id": {"S": "a", "N": null}, "b": {"B": "AP8="}}"#).await;
    let mut update = key("a");
    update["AttributeUpdates"] = json!({"n": {"Action": "PUT", "Value": {"N": "12345678901234567890.5"}}});
    run(&*target, "update_item", &update.to_string()).await;
    assert_eq!(get("a").await, json!({"id": {"S": "a"}, "b": {"B": "AP8="}, "n": {"N": "12345678901234567890.5"}}));
    run(&*target, "delete_item", &key("a").to_string()).await;
    assert_eq!(get("a").await, Value::Null);

    let write = |_: &[u8]| call("insert_item table_name=orders format=json", r#"{"id": "x"}"#);
    compliance::all(&subject(&dynamodb::KIND, port, aws, write, call("delete_table table_name=missing", ""))).await;
    let properties = |port| mapped(aws(port), "insert_item", &json!({"table_name": "orders", "format": "json"}));
    let store = Store { kind: &dynamodb::KIND, server: port, properties, rejected: None };
    binding::all(&store, async |id: &str| Some(get(id).await["text"]["S"].as_str()?.to_owned()), None).await;
    assert_eq!(run(&*target, "list_tables", "").await["TableNames"], json!(["orders"]));
    run(&*target, "delete_table table_name=orders", "").await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn sns_and_eventbridge_work() {
    let moto = with_queue().await;
    let port = moto.port;
    let queue_arn = "arn:aws:sqs:us-east-1:123456789012:orders";
    let target = connected(&sns::KIND, &aws(port)).await;
    assert_eq!(run(&*target, "list_topics", "").await["Topics"], json!([]));
    assert_eq!(run(&*target, "create_topic topic=orders", r#"{"DisplayName": "Orders"}"#).await["TopicArn"], TOPIC);
    let subscribe = format!("subscribe topic={TOPIC} protocol=sqs end_point={queue_arn} return_subscription=true");
    run(&*target, &subscribe, r#"{"RawMessageDelivery": "true"}"#).await;
    for line in ["list_subscriptions".to_owned(), format!("list_subscriptions_by_topic topic={TOPIC}")] {
        assert_eq!(column(&run(&*target, &line, "").await["Subscriptions"], "Endpoint"), json!([queue_arn]));
    }
    let attributes = r#"[{"name": "region", "data_type": "String", "string_value": "eu"}]"#;
    run(&*target, &format!("send_message topic={TOPIC} message=a&b=ä"), attributes).await;
    let no_topic = compliance::connect(&sns::KIND, &mapped(aws(port), "send_message", &json!({}))).await.err().unwrap();
    assert_eq!(no_topic.to_string(), "`metadata`: `topic` is missing");
    let publisher = connected(&sns::KIND, &mapped(aws(port), "send_message", &json!({"topic": TOPIC}))).await;
    assert_eq!(send_batch(&*publisher, &["1 + 1", "2"]).await, 2);
    let received = receive(port, QUEUE).await;
    assert!(
        received.iter().all(|message| message["MessageAttributes"]["region"]["StringValue"] == "eu"),
        "{received:?}"
    );
    assert_eq!(column(&received.into(), "Body"), json!(["a&b=ä", "1 + 1", "2"]));

    let bus = connected(&events::KIND, &aws(port)).await;
    let rule = json!({"Name": "all", "EventPattern": r#"{"source": ["shop"]}"#});
    json_call(port, "events", "AWSEvents.PutRule", rule).await;
    run(&*bus, "put_targets rule=all", &json!({"queue": queue_arn}).to_string()).await;
    assert_eq!(column(&run(&*bus, "list_buses", "").await["EventBuses"], "Name"), json!(["default"]));
    run(&*bus, r#"send_event source=shop detail_type=order detail={"n":1}"#, r#"["arn"]"#).await;
    let metadata = json!({"source": "shop", "detail_type": "{channel}"});
    let sender = connected(&events::KIND, &mapped(aws(port), "send_event", &metadata)).await;
    assert_eq!(send_batch(&*sender, &[r#"{"n":2}"#, r#"{"n":3}"#, "not JSON", "{}"]).await, 2);
    let delivered = receive(port, QUEUE).await;
    let number = |message: &Value| message["Body"].as_str()?.parse::<Value>().ok()?["detail"]["n"].as_u64();
    assert_eq!(delivered.iter().filter_map(number).collect::<Vec<_>>(), [1, 2, 3]);

    let write = |_: &[u8]| call(&format!("send_message topic={TOPIC}"), "x");
    compliance::all(&subject(&sns::KIND, port, aws, write, call(&format!("send_message topic={TOPIC}x"), "x"))).await;
    let write = |_: &[u8]| call("send_event source=other detail_type=order", "");
    compliance::all(&subject(
        &events::KIND,
        port,
        aws,
        write,
        call("put_targets rule=missing", r#"{"a":"arn:aws:sqs:us-east-1:1:a"}"#),
    ))
    .await;
    run(&*target, &format!("delete_topic topic={TOPIC}"), "").await;
    assert_eq!(run(&*target, "list_topics", "").await["Topics"], json!([]));
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn kinesis_and_cloudwatch_work() {
    let moto = Emulator::aws().await;
    let port = moto.port;
    let target = connected(&kinesis::KIND, &aws(moto.port)).await;
    run(&*target, "create_stream stream_name=orders", "").await;
    assert_eq!(run(&*target, "list_streams", "").await["StreamNames"], json!(["orders"]));
    let arn = "stream_arn=arn:aws:kinesis:us-east-1:123456789012:stream/orders";
    run(&*target, &format!("create_stream_consumer {arn} consumer_name=c"), "").await;
    let consumers = run(&*target, &format!("list_stream_consumers {arn}"), "").await;
    assert_eq!(column(&consumers["Consumers"], "ConsumerName"), json!(["c"]));
    target.execute(call("put_record stream_name=orders partition_key=k", [0, 255])).await.unwrap();
    run(&*target, "put_records stream_name=orders", r#"{"k": "AQ=="}"#).await;
    let metadata = json!({"stream_name": "orders", "partition_key": "{body}"});
    let writer = connected(&kinesis::KIND, &mapped(aws(port), "put_record", &metadata)).await;
    assert_eq!(send_batch(&*writer, &["a", "b", "a", "c"]).await, 2, "a batch has each key once");
    let shard = run(&*target, "list_shards stream_name=orders", "").await["Shards"][0]["ShardId"].take();
    let start = format!("shard_id={} shard_iterator_type=TRIM_HORIZON", shard.as_str().unwrap());
    let iterator = respond(&*target, &format!("get_shard_iterator stream_name=orders {start}"), "").await.metadata;
    let records =
        run(&*target, &format!("get_records limit=9 shard_iterator_id={}", iterator["shard_iterator"]), "").await;
    assert_eq!(column(&records["Records"], "Data"), json!(["AP8=", "AQ==", "YQ==", "Yg=="]));
    let write = |_: &[u8]| call("put_record stream_name=orders partition_key=k", "x");
    compliance::all(&subject(&kinesis::KIND, port, aws, write, call("list_shards stream_name=missing", ""))).await;
    run(&*target, "delete_stream stream_name=orders", "").await;

    let target = connected(&logs::KIND, &aws(port)).await;
    let stream = "log_group_name=shop log_stream_name=orders";
    run(&*target, "create_log_group log_group_name=shop", r#"{"team": "a"}"#).await;
    run(&*target, &format!("create_log_event_stream {stream}"), "").await;
    let groups = run(&*target, "describe_log_group log_group_prefix=sh", "").await;
    assert_eq!(column(&groups["LogGroups"], "LogGroupName"), json!(["shop"]));
    let streams = run(&*target, "describe_log_event_stream log_group_name=shop", "").await;
    assert_eq!(column(&streams["LogStreams"], "LogStreamName"), json!(["orders"]));
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    run(&*target, &format!("put_log_event {stream}"), &format!(r#"{{"{now}": "b", "{}": "a"}}"#, now - 1)).await;
    let metadata = json!({"log_group_name": "shop", "log_stream_name": "{channel}"});
    let writer = connected(&logs::KIND, &mapped(aws(port), "put_log_event", &metadata)).await;
    assert_eq!(send_batch(&*writer, &["c", "d"]).await, 2);
    let written = run(&*target, &format!("get_log_event {stream}"), "").await;
    assert_eq!(column(&written["Events"], "Message"), json!(["a", "b", "c", "d"]));
    let write = |_: &[u8]| call("describe_log_group log_group_prefix=sh", "");
    let too_old = call(&format!("put_log_event {stream}"), r#"{"1": "a"}"#);
    compliance::all(&subject(&logs::KIND, port, aws, write, too_old)).await;
    run(&*target, &format!("delete_log_event_stream {stream}"), "").await;
    run(&*target, "delete_log_group log_group_name=shop", "").await;

    let writer = connected(&metrics::KIND, &mapped(aws(port), "put_metrics", &json!({"namespace": "shop"}))).await;
    let first = r#"[{"MetricName": "a", "Value": 1.5, "Unit": null, "Dimensions": [{"Name": "n", "Value": "v"}]}]"#;
    assert_eq!(send_batch(&*writer, &[first, r#"[{"MetricName": "b", "Value": 2}]"#]).await, 2);
    let listed = run(&*connected(&metrics::KIND, &aws(port)).await, "list_metrics namespace=shop", "").await;
    assert_eq!(column(&listed["Metrics"], "Dimensions"), json!([[{"Name": "n", "Value": "v"}], []]));
    let write = |_: &[u8]| call("put_metrics namespace=shop", r#"[{"MetricName": "a", "Value": 1}]"#);
    compliance::all(&subject(&metrics::KIND, port, aws, write, call("list_metrics next_token=wrong", ""))).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn lambda_athena_and_redshift_work() {
    let moto = Emulator::aws().await;
    let port = moto.port;
    configure(port, "config", "application/json", r#"{"lambda": {"use_docker": false}}"#).await;
    form(port, "iam", &[("Action", "CreateRole"), ("RoleName", "r"), ("AssumeRolePolicyDocument", TRUST)]).await;
    let target = connected(&lambda::KIND, &aws(port)).await;
    let create = "create function_name=f handler_name=f.run runtime=python3.12 role=arn:aws:iam::123456789012:role/r";
    assert_eq!(run(&*target, create, "zip").await["MemorySize"], 256);
    assert_eq!(column(&run(&*target, "list", "").await["Functions"], "FunctionName"), json!(["f"]));
    let invoked = run(&*target, "run function_name=arn:aws:lambda:us-east-1:123456789012:function:f", "{}").await;
    assert!(invoked["StatusCode"] == 200 && invoked["Payload"] != "", "{invoked}");
    let write = |_: &[u8]| call("run function_name=f", "{}");
    compliance::all(&subject(&lambda::KIND, port, aws, write, call("delete function_name=missing", ""))).await;
    run(&*target, "delete function_name=f", "").await;
    assert_eq!(run(&*target, "list", "").await["Functions"], json!([]));

    let results = r#"{"results": [{"rows": [{"Data": [{"VarCharValue": "espresso"}]}]}]}"#;
    configure(port, "static/athena/query-results", "application/json", results).await;
    let target = connected(&athena::KIND, &aws(port)).await;
    let started = respond(&*target, "query catalog=c db=d query=SELECT(1) output_location=s3://out/", "").await;
    let result =
        run(&*target, &format!("get_query_result execution_id={}", started.metadata["execution_id"]), "").await;
    assert_eq!(result["ResultSet"]["Rows"], json!([{"Data": [{"VarCharValue": "espresso"}]}]));
    let databases = run(&*target, "list_databases catalog=AwsDataCatalog", "").await;
    assert_eq!(column(&databases["DatabaseList"], "Name"), json!(["default"]));
    let write = |_: &[u8]| call("list_data_catalogs", "");
    compliance::all(&subject(&athena::KIND, port, aws, write, call("query catalog=c", ""))).await;

    let target = connected(&redshift::KIND, &aws(port)).await;
    let name = ("ClusterIdentifier", "shop");
    let login = [("MasterUsername", "admin"), ("MasterUserPassword", "Password1"), ("NodeType", "dc2.large")];
    form(port, "redshift", &[&[("Action", "CreateCluster"), name], &login[..]].concat()).await;
    form(port, "redshift", &[("Action", "CreateClusterSnapshot"), name, ("SnapshotIdentifier", "s")]).await;
    let resource = "resource_arn=arn:aws:redshift:us-east-1:123456789012:cluster:shop";
    run(&*target, &format!("create_tags {resource}"), r#"{"a": "true", "b": "2"}"#).await;
    run(&*target, &format!("delete_tags {resource}"), r#"["b"]"#).await;
    let tags = run(&*target, "list_tags", "").await;
    assert_eq!(column(&tags["TaggedResources"], "Tag"), json!([{"Key": "a", "Value": "true"}]));
    for line in ["list_clusters", "describe_cluster resource_name=shop", "list_clusters_by_tags_keys"] {
        let cluster = run(&*target, line, r#"["a"]"#).await["Clusters"][0].take();
        assert!(cluster["NumberOfNodes"].is_u64() && cluster["Encrypted"] == false, "{line}: {cluster}");
    }
    let snapshots = run(&*target, "list_snapshots", "").await;
    assert!(column(&snapshots["Snapshots"], "SnapshotIdentifier").as_array().unwrap().contains(&json!("s")));
    let write = |_: &[u8]| call("list_snapshots_by_tags_values", r#"["true"]"#);
    compliance::all(&subject(&redshift::KIND, port, aws, write, call("describe_cluster resource_name=none", ""))).await;
}
