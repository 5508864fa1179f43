import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The clients of Kafka's Java library in the test of random faults: RandomFaults BOOTSTRAP PARTITIONS
 *
 * <p>Prints the events that tests/e2e/random_faults/history.rs describes, and judges nothing. A line on standard input
 * ends the writing; the end of that input ends the program.
 */
public final class RandomFaults {
    static final String INPUT = "java-input";
    static final String OUTPUT = "java-output";
    static final String PADDING = " " + "x".repeat(500);
    static final long WRITE_EVERY_MS = 100;
    static final long POLL_EVERY_MS = 400;
    static final int TIMEOUT_MS = 5000;
    static final int ABORT_EVERY = 5;
    static final long ABORTED = -1;

    static String bootstrap;
    static int partitions;
    static volatile boolean isStopped;

    private RandomFaults() {}

    interface Role {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        partitions = Integer.parseInt(arguments[1]);
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            admin.createTopics(List.of(topic(INPUT), topic(OUTPUT))).all().get();
        }
        start(RandomFaults::produce);
        start(RandomFaults::consume);
        start(RandomFaults::copy);
        start(() -> read("output", OUTPUT));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        input.readLine();
        isStopped = true;
        start(() -> read("final-input", INPUT));
        start(() -> read("final-output", OUTPUT));
        input.readLine();
        Runtime.getRuntime().halt(0);
    }

    static NewTopic topic(String name) {
        return new NewTopic(name, partitions, (short) 3);
    }

    /** Runs a role in a thread. Its failure ends the program. */
    static void start(Role role) {
        new Thread(() -> {
            try {
                role.run();
            } catch (Exception failure) {
                fail(failure);
            }
        }).start();
    }

    static void fail(Exception failure) {
        failure.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    static void say(String role, String event, int partition, long number) {
        System.out.println(role + " " + event + " " + partition + " " + number);
    }

    static void log(String role, Exception failure) {
        System.err.println(Instant.now() + " " + role + " " + failure + ", caused by " + failure.getCause());
    }

    static Map<String, Object> settings(Map<String, Object> more) {
        Map<String, Object> settings = new HashMap<>(more);
        settings.put("bootstrap.servers", bootstrap);
        // A paused node, or one that is cut off, closes no connection.
        settings.put("request.timeout.ms", TIMEOUT_MS);
        settings.put("socket.connection.setup.timeout.ms", 2000);
        settings.put("socket.connection.setup.timeout.max.ms", 2000);
        settings.put("metadata.max.age.ms", 2000);
        // After a wipe, a node has another id. A client that then bootstraps again may throw IllegalStateException.
        settings.put("metadata.recovery.strategy", "none");
        return settings;
    }

    static KafkaProducer<String, String> producer(Map<String, Object> more) {
        return new KafkaProducer<>(settings(more), new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(String group) {
        Map<String, Object> more = Map.of("group.id", "java-" + group, "enable.auto.commit", false,
                "auto.offset.reset", "earliest", "isolation.level", "read_committed", "max.poll.records", 10_000,
                "session.timeout.ms", 10_000, "heartbeat.interval.ms", 1000);
        return new KafkaConsumer<>(settings(more), new StringDeserializer(), new StringDeserializer());
    }

    static Set<TopicPartition> all(String topic) {
        return IntStream.range(0, partitions).mapToObj(it -> new TopicPartition(topic, it)).collect(Collectors.toSet());
    }

    /** Waits first, so that the load does not depend on how fast the cluster is. */
    static ConsumerRecords<String, String> poll(KafkaConsumer<String, String> consumer) throws InterruptedException {
        Thread.sleep(POLL_EVERY_MS);
        return consumer.poll(Duration.ofMillis(POLL_EVERY_MS));
    }

    /**
     * For a role that is seconds away between its calls. One poll reads 64 KiB of a socket, and returns if any node had records. So a
     * large response would not be complete before its request times out, and its partition would starve.
     */
    static List<ConsumerRecord<String, String>> collect(KafkaConsumer<String, String> consumer) {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        Instant until = Instant.now().plusMillis(POLL_EVERY_MS);
        while (records.isEmpty() || Instant.now().isBefore(until)) {
            consumer.poll(Duration.ofMillis(POLL_EVERY_MS)).forEach(records::add);
        }
        return records;
    }

    static long number(ConsumerRecord<String, String> record) {
        return Long.parseLong(record.value().split(" ")[0]);
    }

    static void sayCommitted(String role, Map<TopicPartition, OffsetAndMetadata> offsets) {
        offsets.forEach((partition, offset) -> say(role, "committed", partition.partition(), offset.offset()));
    }

    /** Reports the group's offsets and returns them. */
    static Map<TopicPartition, Long> fetchOffsets(String role, KafkaConsumer<String, String> consumer) {
        Map<TopicPartition, OffsetAndMetadata> found = consumer.committed(all(INPUT));
        Map<TopicPartition, Long> offsets = new HashMap<>();
        for (TopicPartition partition : all(INPUT)) {
            offsets.put(partition, found.get(partition) == null ? 0 : found.get(partition).offset());
            say(role, "fetched", partition.partition(), offsets.get(partition));
        }
        return offsets;
    }

    static void produce() throws InterruptedException {
        var producer = producer(Map.of("delivery.timeout.ms", Integer.MAX_VALUE, "max.block.ms", Integer.MAX_VALUE));
        long count = 0;
        for (; !isStopped; count++) {
            long number = count;
            for (int partition = 0; partition < partitions; partition++) {
                producer.send(new ProducerRecord<>(INPUT, partition, null, number + PADDING), (stored, failure) -> {
                    if (failure != null) fail(failure);
                    say("producer", "wrote", stored.partition(), number);
                });
            }
            Thread.sleep(WRITE_EVERY_MS);
        }
        producer.flush();
        for (int partition = 0; partition < partitions; partition++) say("producer", "finished", partition, count);
    }

    /** A member of a group, which commits what it has read and asks for it again. */
    static void consume() throws InterruptedException {
        var consumer = consumer("consumer");
        consumer.subscribe(List.of(INPUT));
        long[] expected = new long[partitions];
        long[] reached = new long[partitions];
        while (true) {
            Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
            for (var record : poll(consumer)) {
                int partition = record.partition();
                if (record.offset() != expected[partition]) say("consumer", "seek", partition, record.offset());
                say("consumer", "read", partition, number(record));
                expected[partition] = record.offset() + 1;
                reached[partition] = Math.max(reached[partition], expected[partition]);
                offsets.put(new TopicPartition(INPUT, partition), new OffsetAndMetadata(reached[partition]));
            }
            if (offsets.isEmpty()) continue;
            try {
                consumer.commitSync(offsets);
                sayCommitted("consumer", offsets);
                fetchOffsets("consumer", consumer);
            } catch (KafkaException failure) {
                log("consumer", failure);
            }
        }
    }

    /** Copies the input to the output exactly once. A producer that fails is replaced, as a restart would. */
    static void copy() {
        var consumer = consumer("transactions");
        consumer.assign(all(INPUT));
        while (true) {
            var producer = producer(Map.of("transactional.id", "java"));
            try {
                copyWith(producer, consumer);
            } catch (KafkaException failure) {
                log("transactions", failure);
                producer.close(Duration.ZERO);
            }
        }
    }

    static void copyWith(KafkaProducer<String, String> producer, KafkaConsumer<String, String> consumer) {
        producer.initTransactions();
        fetchOffsets("transactions", consumer).forEach(consumer::seek);
        for (long transaction = 1; ; transaction++) {
            var records = collect(consumer);
            boolean aborts = transaction % ABORT_EVERY == 0;
            Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
            producer.beginTransaction();
            for (var record : records) {
                String value = Long.toString(aborts ? ABORTED : number(record));
                producer.send(new ProducerRecord<>(OUTPUT, record.partition(), null, value));
                offsets.put(new TopicPartition(INPUT, record.partition()), new OffsetAndMetadata(record.offset() + 1));
            }
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            if (aborts) {
                producer.flush();
                producer.abortTransaction();
                fetchOffsets("transactions", consumer).forEach(consumer::seek);
            } else {
                producer.commitTransaction();
                sayCommitted("transactions", offsets);
            }
        }
    }

    static void read(String role, String topic) throws InterruptedException {
        var consumer = consumer(role);
        consumer.assign(all(topic));
        consumer.seekToBeginning(all(topic));
        while (true) {
            for (var record : poll(consumer)) say(role, "read", record.partition(), number(record));
        }
    }
}
