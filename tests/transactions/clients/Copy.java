import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.TransactionAbortableException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A consume-transform-produce loop with the Java client. Its arguments are BOOTSTRAP NAME. */
public class Copy {
    static final String INPUT = "numbers";
    static final int ABORT_EVERY = 5;

    public static void main(String[] arguments) {
        String bootstrap = arguments[0];
        String name = arguments[1];
        Map<String, Object> producing = producerConfig(bootstrap);
        producing.put("transactional.id", name);

        var producer = new KafkaProducer<String, String>(producing);
        var consumer = new KafkaConsumer<String, String>(consumerConfig(bootstrap, name));
        producer.initTransactions();
        consumer.subscribe(List.of(INPUT));

        for (int transactions = 0; ; ) {
            ConsumerRecords<String, String> records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) {
                continue;
            }

            boolean aborts = ++transactions % ABORT_EVERY == 0;
            try {
                producer.beginTransaction();
                records.forEach(record -> producer.send(output(name, record.value(), aborts)));
                producer.flush();
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());

                if (!aborts) {
                    producer.commitTransaction();
                    continue;
                }
                System.out.println("deliberate abort");
            } catch (CommitFailedException | TransactionAbortableException error) {
                System.out.println("forced abort: " + error);
            }

            producer.abortTransaction();
            records.partitions().forEach(partition -> consumer.seek(partition, records.records(partition).get(0).offset()));
        }
    }

    /** Spreads each input partition over all output partitions. */
    static ProducerRecord<String, String> output(String topic, String number, boolean aborts) {
        return new ProducerRecord<>(topic, Integer.parseInt(number) / 3 % 3, null, aborts ? "aborted" : number);
    }

    static Map<String, Object> producerConfig(String bootstrap) {
        Map<String, Object> config = new HashMap<>();
        config.put("bootstrap.servers", bootstrap);
        config.put("key.serializer", StringSerializer.class);
        config.put("value.serializer", StringSerializer.class);
        return config;
    }

    static Map<String, Object> consumerConfig(String bootstrap, String name) {
        Map<String, Object> config = new HashMap<>();
        config.put("bootstrap.servers", bootstrap);
        config.put("key.deserializer", StringDeserializer.class);
        config.put("value.deserializer", StringDeserializer.class);
        config.put("group.id", name);
        // The next process takes over at once, while the killed one's offsets may still be pending.
        config.put("group.instance.id", name);
        config.put("isolation.level", "read_committed");
        config.put("enable.auto.commit", false);
        config.put("auto.offset.reset", "earliest");
        return config;
    }
}
