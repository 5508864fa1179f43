import java.io.BufferedOutputStream;
import java.io.PrintStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Prints all fields of all records, at both isolation levels. Arguments: topics with commas, then the clusters. */
public final class Dump {
    private static final PrintStream OUT = new PrintStream(new BufferedOutputStream(System.out));

    public static void main(String[] arguments) {
        for (int cluster = 1; cluster < arguments.length; cluster++) {
            dump(arguments[cluster], "read_committed", arguments[0].split(","));
            dump(arguments[cluster], "read_uncommitted", arguments[0].split(","));
        }
        OUT.flush();
    }

    private static void dump(String bootstrap, String level, String[] topics) {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", bootstrap, "isolation.level", level, "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            List<TopicPartition> all = new ArrayList<>();
            for (String topic : topics) {
                consumer.partitionsFor(topic).forEach(it -> all.add(new TopicPartition(topic, it.partition())));
            }
            consumer.assign(all);
            Map<TopicPartition, Long> ends = consumer.endOffsets(all);
            while (all.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                consumer.poll(Duration.ofMillis(100)).forEach(it -> print(bootstrap + " " + level, it));
            }
        }
    }

    private static void print(String prefix, ConsumerRecord<byte[], byte[]> record) {
        StringBuilder headers = new StringBuilder("headers");
        for (Header header : record.headers()) {
            headers.append(',').append(header.key()).append('=').append(hex(header.value()));
        }
        String place = record.topic() + " " + record.partition() + " " + record.offset();
        String time = record.timestampType() + ":" + record.timestamp();
        OUT.println(String.join(" ", "record", prefix, place, hex(record.key()), hex(record.value()), headers, time));
    }

    private static String hex(byte[] bytes) {
        return bytes == null ? "null" : "x" + HexFormat.of().formatHex(bytes);
    }
}
