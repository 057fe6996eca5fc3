"""Calls every operation of a broker through the client that openapi-generator made."""

import json
import sys
import time
from pathlib import Path

import openapi_client as api

DESCRIPTION = json.loads((Path(__file__).parents[2] / "server/api/openapi.json").read_text())
OPERATIONS = {it["operationId"]: it for path in DESCRIPTION["paths"].values() for it in path.values()}
QUEUE = ("queues", "shop/orders")
STREAM = ("events_store", "prices")

client = api.ApiClient(api.Configuration(host=sys.argv[1]))
uncalled = set(OPERATIONS)


def call(name, *arguments, variant=""):
    uncalled.discard(name)
    group = getattr(api, OPERATIONS[name]["tags"][0].title() + "Api")(client)
    return getattr(group, name + variant)(*arguments, _request_timeout=60)


def rejected(status, name, *arguments):
    try:
        call(name, *arguments)
    except api.ApiException as error:
        assert error.status == status, error
    else:
        sys.exit(f"{name} succeeded")


def example(name):
    """Returns the request body that the description gives for an operation."""
    content = OPERATIONS[name]["requestBody"]["content"]["application/json"]
    return getattr(api, content["schema"]["$ref"].split("/")[-1]).from_dict(content["example"])


def wait_until(holds):
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


def check_queues():
    call("create_channel", *QUEUE)
    assert [channel.name for channel in call("list_channels").items] == [QUEUE[1]]

    call("send_message", *QUEUE, example("send_message"))
    assert call("get_channel", *QUEUE).ready == 1
    assert call("get_overview").totals.ready == 1
    assert call("get_message", *QUEUE, 1).body == "hello"

    for name in ["browse_messages", "count_causes", "export_messages"]:
        call(name, *QUEUE, api.Browse())
    for name in ["get_settings", "list_keys", "pause_queue", "resume_queue"]:
        call(name, *QUEUE)
    call("cancel_delayed", *QUEUE, "order-17")

    correction = example("correct_dead_letter")
    call("correct_dead_letter", *QUEUE, 1, correction)
    assert call("get_message", *QUEUE, 2).body == correction.body

    job = call("start_job", api.JobInput(action="delete", channel=QUEUE[1], filter={"tags.region": "eu"}))
    assert job.total == 1
    wait_until(lambda: call("get_job", job.id).finished_at)
    call("cancel_job", job.id)

    assert call("import_messages", *QUEUE, example("import_messages")).stored == 1
    assert call("import_file_part", *QUEUE, b'{"body": "hello"}\n').stored == 1
    call("purge_queue", *QUEUE)
    assert call("get_backlog", *QUEUE).backlog == 0

    call("delete_channel", *QUEUE)
    rejected(404, "get_channel", *QUEUE)


def check_delayed():
    call("send_message", *QUEUE, api.MessageInput.from_dict({"body": "see you at nine", "policy": {"delaySeconds": 3600}}))
    delayed_id = call("browse_messages", *QUEUE, api.Browse(state="delayed")).items[0].delayed_id
    assert call("get_delayed", *QUEUE, delayed_id).body == "see you at nine"

    call("correct_delayed", *QUEUE, delayed_id, example("correct_delayed"))
    delayed = call("browse_messages", *QUEUE, api.Browse(state="delayed")).items
    assert [message.body for message in delayed] == ["see you at ten"]
    call("delete_channel", *QUEUE)


def check_events():
    call("send_message", *STREAM, example("send_message"))
    call("get_partitions", *STREAM)

    rejected(404, "reset_subscriber", *STREAM, "group", "billing", example("reset_subscriber"))
    assert call("list_subscribers", *STREAM).items == []
    rejected(404, "delete_subscriber", *STREAM, "group", "billing")

    # The response does not end.
    tail = call("tail_events", "events", "news", example("tail_events"), variant="_without_preload_content")
    assert tail.status == 200
    tail.close()


def check_quotas():
    call("put_quota", "shop", example("put_quota"))
    assert len(call("list_quotas").items) == 1
    assert call("get_quota", "shop").status.channels == 0
    call("delete_quota", "shop")


def check_rules_and_schedules():
    call("put_rule", "queues", "orders.*", example("put_rule"))
    assert len(call("list_rules").items) == 1
    for name in ["get_rule", "delete_rule"]:
        call(name, "queues", "orders.*")

    call("put_schedule", "nightly", example("put_schedule"))
    assert len(call("list_schedules").items) == 1
    for name in ["get_schedule", "fire_schedule", "pause_schedule", "resume_schedule", "delete_schedule"]:
        call(name, "nightly")


def check_bindings():
    spec = {side: {"kind": "kubemq.queue", "properties": {"channel": side}} for side in ["source", "target"]}
    call("put_binding", "copy", api.BindingInput.from_dict({"spec": spec}))
    wait_until(lambda: '"running"' in call("get_binding", "copy").to_json())

    assert len(call("list_bindings").items) == 1
    call("list_binding_rows")
    call("try_binding", "copy", example("try_binding"))
    call("transform_sample", "copy", api.TransformTest.from_dict({"message": {"body": "{}"}, "transform": "."}))
    rejected(409, "skip_binding_message", "copy")

    for name in ["list_binding_channels", "pause_binding", "resume_binding", "delete_binding"]:
        call(name, "copy")


def check_users():
    call("put_user_group", "shop", example("put_user_group"))
    assert [group.name for group in call("list_user_groups").items] == ["shop"]
    assert call("get_user_group", "shop").spec.grants

    user = example("put_user")
    call("put_user", "shop", user)
    assert [user.name for user in call("list_users").items] == ["shop"]
    assert call("get_user", "shop").spec.grants
    assert call("disconnect_client", example("disconnect_client")).connections == 0

    rotation = api.UserInput(password="the-second-password", keep_previous=True, spec=user.spec)
    assert call("put_user", "shop", rotation).has_previous_password
    assert not call("retire_previous_password", "shop").has_previous_password

    call("delete_user", "shop")
    rejected(404, "get_user", "shop")
    call("delete_user_group", "shop")
    rejected(404, "get_user_group", "shop")


def check_teams():
    assert len(call("apply_definitions", example("apply_definitions")).changes) == 1
    assert [item.name for item in call("export_definitions", "shop.").items] == ["queues/shop.>"]

    call("remove_team", "shop.", call("get_team", "shop.").plan)
    assert call("export_definitions", "shop.").items == []


def check_exchanges():
    assert call("declare_topology", example("declare_topology")).exchanges[0].created
    assert "events" in [exchange.name for exchange in call("list_exchanges").items]
    assert call("get_exchange", "events").binding_count == 1

    call("delete_exchange", "events")
    rejected(404, "get_exchange", "events")


def check_mirrors():
    call("put_mirror", "clicks", api.MirrorInput(partitions=2))
    assert [mirror.end_offsets for mirror in call("list_mirrors").items] == [[0, 0]]

    offsets = api.MirrorOffsets(group="billing", offsets=[api.MirrorOffset(partition=0, offset=0)])
    assert call("copy_mirror_offsets", "clicks", offsets).copied == 1
    assert [group.name for group in call("list_groups").items] == ["billing"]

    call("end_mirror", "clicks")
    rejected(404, "fail_over_mirror", "clicks")
    assert call("list_mirrors").items == []


def check_bucket():
    wait_until(lambda: call("get_bucket").owned)
    assert call("check_bucket", api.BucketCheckRequest()).faulty_count == 0
    assert call("adopt_bucket").owned

    number = str(call("request_backup").number)
    wait_until(lambda: call("get_backup_request", number).backup)
    saved = call("list_backups").items[0].id
    assert call("delete_backups", api.BackupDeletion(ids=[saved])).ids == [saved]


def check_transactions():
    assert call("list_transactions").items == []
    rejected(404, "abort_transaction", api.TransactionAbort(transactional_id="billing"))


def check_broker():
    assert call("get_cluster").standalone
    rejected(409, "change_cluster", "snapshot", example("change_cluster"))
    rejected(404, "delete_unreadable_document", "quotas/shop")

    for name in ["get_config", "get_session", "list_audit_records", "list_clients", "list_jobs", "save_backup"]:
        call(name)


check_queues()
check_delayed()
check_events()
check_quotas()
check_rules_and_schedules()
check_bindings()
check_users()
check_teams()
check_exchanges()
check_mirrors()
check_bucket()
check_transactions()
check_broker()

assert not uncalled, f"these operations were not called: {sorted(uncalled)}"
print("the generated client works")
