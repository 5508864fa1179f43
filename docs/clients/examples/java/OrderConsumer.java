import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints the records of the topic "orders" as a member of the group "billing", until Ctrl-C. */
public final class OrderConsumer {
    public static void main(String[] arguments) {
        Properties settings = Connection.settings();
        settings.put("group.id", "billing");
        settings.put("auto.offset.reset", "earliest");
        settings.put("isolation.level", "read_committed");
        settings.put("enable.auto.commit", "false");

        // After Ctrl-C, the JVM waits until the consumer has left its group.
        var stopping = new AtomicBoolean();
        var closed = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping.set(true);
            closed.join();
        }));

        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            while (!stopping.get()) {
                var records = consumer.poll(Duration.ofMillis(500));
                for (var record : records) {
                    System.out.println(record.key() + ": " + record.value());
                }
                if (!records.isEmpty()) {
                    commit(consumer);
                }
            }
        } finally {
            closed.complete(null);
        }
    }

    private static void commit(Consumer<?, ?> consumer) {
        try {
            consumer.commitSync();
        } catch (CommitFailedException | RebalanceInProgressException | TimeoutException error) {
            // The group may receive these records again.
            System.err.println("could not commit: " + error.getMessage());
        }
    }
}
