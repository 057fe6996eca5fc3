import java.util.List;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.BatchMessageListener;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.DefaultAfterRollbackProcessor;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.transaction.KafkaTransactionManager;
import org.springframework.util.backoff.FixedBackOff;

/** The loop of Copy as a listener of Spring for Apache Kafka, whose container runs the transactions. */
public class SpringCopy implements BatchMessageListener<String, String> {
    private final KafkaTemplate<String, String> template;
    private final String output;
    private int transactions;

    SpringCopy(KafkaTemplate<String, String> template, String output) {
        this.template = template;
        this.output = output;
    }

    public static void main(String[] arguments) {
        String bootstrap = arguments[0];
        String name = arguments[1];
        var producers = new DefaultKafkaProducerFactory<String, String>(Copy.producerConfig(bootstrap));
        producers.setTransactionIdPrefix(name + "-");

        var properties = new ContainerProperties(Copy.INPUT);
        properties.setKafkaAwareTransactionManager(new KafkaTransactionManager<>(producers));
        properties.setMessageListener(new SpringCopy(new KafkaTemplate<>(producers), name));

        var consumers = new DefaultKafkaConsumerFactory<String, String>(Copy.consumerConfig(bootstrap, name));
        var container = new KafkaMessageListenerContainer<>(consumers, properties);
        // By default, Spring skips a record after ten failures.
        container.setAfterRollbackProcessor(new DefaultAfterRollbackProcessor<>(new FixedBackOff(0, FixedBackOff.UNLIMITED_ATTEMPTS)));
        container.start();
    }

    @Override
    public void onMessage(List<ConsumerRecord<String, String>> records) {
        boolean aborts = ++transactions % Copy.ABORT_EVERY == 0;
        records.forEach(record -> template.send(Copy.output(output, record.value(), aborts)));

        if (aborts) {
            template.flush();
            throw new IllegalStateException("deliberate abort");
        }
    }
}
