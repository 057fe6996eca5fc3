import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;

/**
 * Writes a line for each record to a topic, exactly once. After at least COUNT records, it stops with a savepoint and
 * prints its path. Arguments: BOOTSTRAP TOPICS OUTPUT COUNT DIRECTORY [SAVEPOINT].
 */
public class FlinkJob {
    // The tasks run in this process.
    static final AtomicLong remaining = new AtomicLong();
    static final CompletableFuture<Void> done = new CompletableFuture<>();

    static class Lines implements KafkaRecordDeserializationSchema<String> {
        @Override
        public void deserialize(ConsumerRecord<byte[], byte[]> record, Collector<String> lines) {
            lines.collect(record.topic() + " " + record.partition() + " " + record.offset() + " " + record.timestamp());
            if (remaining.decrementAndGet() == 0) {
                done.complete(null);
            }
        }

        @Override
        public TypeInformation<String> getProducedType() {
            return Types.STRING;
        }
    }

    /** It has no group, so only the savepoint can tell it where to continue. */
    static KafkaSource<String> source(String bootstrap, String topics) {
        return KafkaSource.<String>builder()
            .setBootstrapServers(bootstrap)
            .setTopics(topics.split(","))
            .setProperty("isolation.level", "read_committed")
            .setDeserializer(new Lines())
            .build();
    }

    static KafkaSink<String> sink(String bootstrap, String topic) {
        KafkaRecordSerializationSchema<String> records = KafkaRecordSerializationSchema.builder()
            .setTopic(topic)
            .setValueSerializationSchema(new SimpleStringSchema())
            .build();

        return KafkaSink.<String>builder()
            .setBootstrapServers(bootstrap)
            .setRecordSerializer(records)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("flink")
            .setTransactionNamingStrategy(TransactionNamingStrategy.POOLING)
            .setProperty("transaction.timeout.ms", "600000")
            .build();
    }

    static String run(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        remaining.set(Long.parseLong(arguments[3]));

        Configuration settings = new Configuration();
        settings.setString("restart-strategy.type", "none");
        settings.setString("execution.checkpointing.interval", "1s");
        settings.setString("rest.bind-address", "127.0.0.1");
        settings.setString("jobmanager.bind-host", "127.0.0.1");
        if (arguments.length > 5) {
            settings.setString("execution.state-recovery.path", arguments[5]);
            settings.setString("execution.state-recovery.ignore-unclaimed-state", "true");
        }

        // The sink's state holds producer ids, which do not move. A new uid leaves it behind.
        StreamExecutionEnvironment flink = StreamExecutionEnvironment.createLocalEnvironment(1, settings);
        flink.fromSource(source(bootstrap, arguments[1]), WatermarkStrategy.noWatermarks(), "records")
            .uid("source")
            .sinkTo(sink(bootstrap, arguments[2]))
            .uid("sink-" + bootstrap);

        JobClient job = flink.executeAsync();
        CompletableFuture.anyOf(done, job.getJobExecutionResult()).get();

        return job.stopWithSavepoint(false, arguments[4], SavepointFormatType.CANONICAL).get();
    }

    public static void main(String[] arguments) {
        // Flink's threads would keep the process alive.
        try {
            System.out.println(run(arguments));
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }
}
