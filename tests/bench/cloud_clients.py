"""The baseline of the rows for cloud services: the provider's own client, on an emulator.

cloud_clients.py sqs|pubsub ENDPOINT NAME MESSAGES BATCH BYTES creates the queue or topic NAME, sends the messages one
batch at a time, and prints how many it sent per second.
"""

import sys
import time

service, endpoint, name = sys.argv[1:4]
messages, batch, size = map(int, sys.argv[4:])

if service == "sqs":
    import boto3

    keys = {"aws_access_key_id": "key", "aws_secret_access_key": "secret"}
    client = boto3.client("sqs", endpoint_url=endpoint, region_name="us-east-1", **keys)
    queue = client.create_queue(QueueName=name)["QueueUrl"]
    entries = [{"Id": str(number), "MessageBody": "x" * size} for number in range(batch)]

    def send():
        return len(client.send_message_batch(QueueUrl=queue, Entries=entries)["Successful"])
else:
    import grpc
    from google import pubsub_v1
    from google.pubsub_v1.services.publisher.transports import PublisherGrpcTransport

    channel = grpc.insecure_channel(endpoint.removeprefix("http://"))
    client = pubsub_v1.PublisherClient(transport=PublisherGrpcTransport(channel=channel))
    topic = client.create_topic(name=f"projects/shop/topics/{name}").name
    entries = [pubsub_v1.PubsubMessage(data=b"x" * size) for _ in range(batch)]

    def send():
        return len(client.publish(topic=topic, messages=entries).message_ids)


begin, sent = time.monotonic(), 0
while sent < messages:
    sent += send()
print(sent and sent / (time.monotonic() - begin))
