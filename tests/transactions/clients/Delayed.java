import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;

/** Commits, aborts and commits a record. It waits for a line of input before the abort. Its arguments are BOOTSTRAP TOPIC. */
public class Delayed {
    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        Map<String, Object> config = Copy.producerConfig(arguments[0]);
        config.put("transactional.id", topic);

        try (var producer = new KafkaProducer<String, String>(config)) {
            producer.initTransactions();

            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "first"));
            producer.commitTransaction();

            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "aborted")).get();
            System.out.println("open");
            new Scanner(System.in).nextLine();
            producer.abortTransaction();

            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "last"));
            producer.commitTransaction();
        }
    }
}
