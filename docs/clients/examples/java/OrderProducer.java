import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes three records to the topic "orders". */
public final class OrderProducer {
    public static void main(String[] arguments) throws ExecutionException, InterruptedException {
        // By default, the producer is idempotent and waits for all in-sync replicas.
        try (var producer = new KafkaProducer<>(Connection.settings(), new StringSerializer(), new StringSerializer())) {
            List<Future<RecordMetadata>> responses = new ArrayList<>();
            for (int number = 1; number <= 3; number++) {
                responses.add(producer.send(new ProducerRecord<>("orders", "customer-" + number, "order " + number)));
            }
            // send() only queues a record. get() waits for the response, and throws if the write has failed.
            for (Future<RecordMetadata> response : responses) {
                response.get();
            }
            System.out.println("wrote " + responses.size() + " records");
        }
    }
}
