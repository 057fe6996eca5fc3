import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;

import org.springframework.amqp.AmqpException;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.core.TopicExchange;
import org.springframework.amqp.rabbit.annotation.EnableRabbit;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.config.RetryInterceptorBuilder;
import org.springframework.amqp.rabbit.config.SimpleRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.connection.AbstractConnectionFactory.AddressShuffleMode;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.retry.RejectAndDontRequeueRecoverer;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** Publishes orders with confirms to a listener. Before and after, it checks request and reply, and retries. */
@Configuration(proxyBeanMethods = false)
@EnableRabbit
public class SpringOrders {
    static final String PREFIX = System.getenv("PREFIX");
    static final long TIMEOUT_MS = 60_000;
    static final long PUBLISH_INTERVAL_MS = 10;

    static final AtomicInteger attempts = new AtomicInteger();
    static final BlockingQueue<String> retryReports = new LinkedBlockingQueue<>();

    @Bean
    CachingConnectionFactory connectionFactory() {
        List<URI> urls = Arrays.stream(System.getenv("AMQP_URLS").split(";")).map(URI::create).toList();
        var addresses = urls.stream().map(url -> url.getAuthority().replaceAll(".*@", ""));

        var factory = new CachingConnectionFactory(URI.create(urls.get(0).toString().replaceAll("/$", "/%2F")));
        factory.setAddresses(addresses.collect(Collectors.joining(",")));
        factory.setAddressShuffleMode(AddressShuffleMode.NONE);
        factory.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        return factory;
    }

    @Bean
    RabbitAdmin admin(ConnectionFactory connections) {
        return new RabbitAdmin(connections);
    }

    /** A failed job is rejected into a queue with a TTL, from which it returns. */
    @Bean
    Declarables topology() {
        var exchange = new TopicExchange(PREFIX + "-shop");
        Queue orders = QueueBuilder.durable(PREFIX + "-orders").quorum().build();
        Queue requests = QueueBuilder.durable(PREFIX + "-requests").build();
        Queue jobs = deadLettering("-jobs", "-waiting").build();
        Queue waiting = deadLettering("-waiting", "-jobs").ttl(200).build();
        var binding = BindingBuilder.bind(orders).to(exchange).with("order.#");

        return new Declarables(exchange, orders, requests, jobs, waiting, binding);
    }

    static QueueBuilder deadLettering(String name, String target) {
        return QueueBuilder.durable(PREFIX + name).deadLetterExchange("").deadLetterRoutingKey(PREFIX + target);
    }

    @Bean
    SimpleRabbitListenerContainerFactory rabbitListenerContainerFactory(ConnectionFactory connections) {
        var retry = RetryInterceptorBuilder.stateless().maxRetries(1).backOffOptions(10, 1, 10);

        var factory = new SimpleRabbitListenerContainerFactory();
        factory.setConnectionFactory(connections);
        factory.setRecoveryInterval(500L);
        factory.setAdviceChain(retry.recoverer(new RejectAndDontRequeueRecoverer()).build());
        return factory;
    }

    @RabbitListener(queues = "${PREFIX}-orders", concurrency = "2")
    void process(String number) {
        System.out.println("done " + number);
    }

    @RabbitListener(queues = "${PREFIX}-requests")
    String reply(String request) {
        return request.toUpperCase();
    }

    /** Fails until the broker has counted two rejections. Spring tries each delivery twice. */
    @RabbitListener(queues = "${PREFIX}-jobs")
    void failAtFirst(Message message) {
        attempts.incrementAndGet();
        List<Map<String, ?>> deaths = message.getMessageProperties().getXDeathHeader();
        long rejections = deaths == null ? 0 : deaths.stream()
            .filter(death -> "rejected".equals(death.get("reason")))
            .mapToLong(death -> (Long) death.get("count"))
            .sum();

        if (rejections < 2) {
            throw new IllegalStateException("an expected failure");
        }
        retryReports.add(rejections + " rejections, " + attempts.getAndSet(0) + " attempts");
    }

    static void check(ConnectionFactory connections) throws InterruptedException {
        for (boolean usesTemporaryQueue : List.of(false, true)) {
            var template = new RabbitTemplate(connections);
            template.setReplyTimeout(TIMEOUT_MS);
            template.setUseTemporaryReplyQueues(usesTemporaryQueue);
            expect("PING", template.convertSendAndReceive(PREFIX + "-requests", "ping"));
            template.stop();
        }

        new RabbitTemplate(connections).convertAndSend(PREFIX + "-jobs", "job");
        expect("2 rejections, 5 attempts", retryReports.poll(TIMEOUT_MS, TimeUnit.MILLISECONDS));
    }

    static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    static void publish(ConnectionFactory connections) throws Exception {
        var template = new RabbitTemplate(connections);

        for (int number = 0; !Files.exists(Path.of(System.getenv("STOP_FILE"))); number++) {
            var correlation = new CorrelationData();
            try {
                template.convertAndSend(PREFIX + "-shop", "order.created", String.valueOf(number), correlation);
                if (correlation.getFuture().get(TIMEOUT_MS, TimeUnit.MILLISECONDS).ack()) {
                    System.out.println("confirmed " + number);
                }
            } catch (AmqpException | TimeoutException failure) {
                System.out.println("cannot publish: " + failure);
                Thread.sleep(20 * PUBLISH_INTERVAL_MS);
            }
            Thread.sleep(PUBLISH_INTERVAL_MS);
        }
    }

    public static void main(String[] arguments) {
        try {
            var context = new AnnotationConfigApplicationContext(SpringOrders.class);
            var connections = context.getBean(ConnectionFactory.class);

            check(connections);
            publish(connections);
            check(connections);
            System.out.println("finished");
        } catch (Throwable failure) {
            // The listeners' threads would keep the process alive.
            failure.printStackTrace();
            System.exit(1);
        }
    }
}
