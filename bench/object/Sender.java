// The Java producers of `bench object`, with their defaults. Sends until its input ends.
//
// Arguments: java|pulsar ADDRESS TOPIC RECORDS_A_SECOND RECORD_BYTES IS_KEYED. The rate 0 is full speed.
// Each line of output has the records acknowledged since the last one, by the milliseconds since they were due; -1 for failures.

import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import java.util.StringJoiner;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.pulsar.client.api.PulsarClient;

final class Sender {
    private static final long REPORT_EVERY_MS = 250;
    private static final long FAILED = -1;
    private static final Map<Long, Integer> WAITS_MS = new HashMap<>();

    private interface Client {
        void send(String key, byte[] value, Consumer<Throwable> settled);
    }

    private static Client kafka(String address, String topic) {
        var producer = new KafkaProducer<>(Map.of("bootstrap.servers", address), new StringSerializer(), new ByteArraySerializer());
        producer.partitionsFor(topic);
        return (key, value, settled) -> producer.send(new ProducerRecord<>(topic, key, value), (id, error) -> settled.accept(error));
    }

    private static Client pulsar(String address, String topic) throws Exception {
        var client = PulsarClient.builder().serviceUrl("pulsar://" + address).build();
        // By default a full queue fails the record, where Kafka's producer waits.
        var producer = client.newProducer().topic(topic).blockIfQueueFull(true).create();
        return (key, value, settled) -> {
            var message = producer.newMessage().value(value);
            (key == null ? message : message.key(key)).sendAsync().whenComplete((id, error) -> settled.accept(error));
        };
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Client client = arguments[0].equals("pulsar") ? pulsar(arguments[1], arguments[2]) : kafka(arguments[1], arguments[2]);
        int rate = Integer.parseInt(arguments[3]);
        byte[] value = new byte[Integer.parseInt(arguments[4])];
        new Random(1).nextBytes(value);
        boolean isKeyed = arguments[5].equals("1");

        var threads = Executors.newScheduledThreadPool(2);
        threads.scheduleAtFixedRate(Sender::report, 0, REPORT_EVERY_MS, TimeUnit.MILLISECONDS);
        var input = threads.submit(() -> System.in.read());
        var settled = new Semaphore(0);
        int sent = 0;
        for (long began = System.nanoTime(); !input.isDone(); sent++) {
            long due = rate == 0 ? System.nanoTime() : began + sent * 1_000_000_000L / rate;
            while (System.nanoTime() < due) {
                Thread.sleep(1);
            }
            client.send(isKeyed ? Integer.toString(sent) : null, value, error -> {
                count(error == null ? (System.nanoTime() - due) / 1_000_000 : FAILED);
                settled.release();
            });
        }
        settled.acquire(sent);
        threads.shutdown();
        report();
        Runtime.getRuntime().halt(0);
    }

    private static synchronized void count(long waitMs) {
        WAITS_MS.merge(waitMs, 1, Integer::sum);
    }

    private static synchronized void report() {
        var line = new StringJoiner(",", "{", "}");
        WAITS_MS.forEach((waitMs, records) -> line.add("\"" + waitMs + "\":" + records));
        WAITS_MS.clear();
        System.out.println(line);
    }
}
