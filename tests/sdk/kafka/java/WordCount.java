import java.io.FileReader;
import java.nio.file.Files;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.Stores;

/** Counts words with Kafka Streams, through a repartition topic. Its second run restores the counts from the changelog. */
public class WordCount {
    /** The first run writes ten counts of these words to the changelog, and compaction keeps four. */
    static final List<String> WORDS = List.of("to", "to", "be", "or", "not", "to", "be", "be", "to", "be");

    public static void main(String[] arguments) throws Exception {
        String input = arguments[1];
        String output = input + "-counts";
        Properties config = new Properties();
        config.load(new FileReader(arguments[2]));
        config.put("bootstrap.servers", arguments[0]);
        try (Admin admin = Admin.create(config)) {
            admin.createTopics(List.of(new NewTopic(input, 2, (short) 1), new NewTopic(output, 1, (short) 1))).all().get();
        }
        Properties reading = new Properties();
        reading.putAll(config);
        reading.put("group.id", output);
        reading.put("auto.offset.reset", "earliest");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new LongDeserializer())) {
            consumer.subscribe(List.of(output));
            Map<String, Long> counts = new HashMap<>();
            for (long run = 1; run <= 2; run++) {
                for (String word : WORDS) {
                    producer.send(new ProducerRecord<>(input, word)).get();
                }
                try (KafkaStreams streams = count(config, input, output)) {
                    streams.start();
                    while (!counts.equals(Map.of("to", 4 * run, "be", 4 * run, "or", run, "not", run))) {
                        consumer.poll(Duration.ofSeconds(1)).forEach(record -> counts.put(record.key(), record.value()));
                    }
                }
                if (run == 1 && System.getenv("KAFKA_COMPACTS_SOON") != null) {
                    while (countRecords(config, input + "-application-counts-changelog") != counts.size()) {
                        Thread.sleep(200);
                    }
                }
            }
        }
    }

    static int countRecords(Properties config, String topic) {
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new LongDeserializer())) {
            var partitions = consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);

            int count = 0;
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                count += consumer.poll(Duration.ofMillis(200)).count();
            }
            return count;
        }
    }

    static KafkaStreams count(Properties connection, String input, String output) throws Exception {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(input, Consumed.with(Serdes.String(), Serdes.String()))
                .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
                .count(Materialized.as(Stores.inMemoryKeyValueStore("counts")))
                .toStream()
                .to(output, Produced.with(Serdes.String(), Serdes.Long()));
        Properties config = new Properties();
        config.putAll(connection);
        config.put("application.id", input + "-application");
        config.put("commit.interval.ms", "100");
        // Every count goes to the changelog, and any new record there makes compaction due.
        config.put("statestore.cache.max.bytes", "0");
        config.put("topic.min.cleanable.dirty.ratio", "0");
        // Streams does not leave its group when it closes, so the second run waits for this.
        config.put("session.timeout.ms", "6000");
        config.put("heartbeat.interval.ms", "1000");
        config.put("state.dir", Files.createTempDirectory("streams").toString());
        return new KafkaStreams(builder.build(), config);
    }
}
