import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.processor.api.ContextualProcessor;
import org.apache.kafka.streams.processor.api.Record;
import org.apache.kafka.streams.state.Stores;

/**
 * Counts the numbers by their last digit with Kafka Streams, through a repartition topic and a changelog. Its arguments
 * are BOOTSTRAP NAME.
 */
public class Count {
    static final int ABORT_AT_RECORD = 100;
    static final int SEND_MILLISECONDS = 500;

    static int processed;

    static class DeliberateAbort extends RuntimeException {
        DeliberateAbort() {
            super("deliberate abort");
        }
    }

    /** Keys each number. Once in each process, it writes a record that must never be counted, and fails. */
    static class ByLastDigit extends ContextualProcessor<String, String, String, String> {
        @Override
        public void process(Record<String, String> record) {
            if (++processed == ABORT_AT_RECORD) {
                context().forward(record.withKey("aborted"));
                // Streams has no call to flush, and an abort discards what is still unsent.
                Utils.sleep(SEND_MILLISECONDS);
                throw new DeliberateAbort();
            }

            context().forward(record.withKey(String.valueOf(Integer.parseInt(record.value()) % 10)));
        }
    }

    public static void main(String[] arguments) {
        String name = arguments[1];
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(Copy.INPUT)
                .process(ByLastDigit::new)
                .groupByKey()
                .count(Materialized.<String, Long>as(Stores.inMemoryKeyValueStore("counts")).withCachingDisabled())
                .toStream()
                .mapValues(count -> count.toString())
                .to(name);

        KafkaStreams streams = new KafkaStreams(builder.build(), config(arguments[0], name));
        streams.setUncaughtExceptionHandler(Count::replaceThreadOrExit);
        streams.start();
    }

    static StreamThreadExceptionResponse replaceThreadOrExit(Throwable error) {
        if (!(error.getCause() instanceof DeliberateAbort)) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        return StreamThreadExceptionResponse.REPLACE_THREAD;
    }

    static Properties config(String bootstrap, String name) {
        Properties config = new Properties();
        config.put("bootstrap.servers", bootstrap);
        config.put("application.id", name);
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("state.dir", "run/streams-state");
        // The next process waits this long for the killed one to leave the group.
        config.put("session.timeout.ms", "6000");
        config.put("heartbeat.interval.ms", "1000");
        return config;
    }
}
