import kubemq
import pytest


@pytest.mark.parametrize("order", [b"one espresso", b"two teas"])
def test_only_this_order_is_waiting(broker, order):
    with kubemq.QueuesClient(config=kubemq.ClientConfig(address=broker, client_id="test")) as client:
        client.send_queue_message(kubemq.QueueMessage(channel="orders", body=order))

        waiting = client.peek_queue_messages("orders", 10, 1).messages

    assert [message.body for message in waiting] == [order]
