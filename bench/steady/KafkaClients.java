// Apache Kafka's Java clients, with their defaults but for the size of batches, compression, TLS and the login.

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

final class KafkaClients implements Clients {
    private final Settings settings;
    private final List<KafkaProducer<String, byte[]>> producers = new ArrayList<>();

    KafkaClients(Settings settings) throws Exception {
        this.settings = settings;
        if (settings.producers() > 0) {
            try (Admin admin = Admin.create(with(Map.of()))) {
                var topic = new NewTopic(settings.topic(), Optional.of(settings.partitions()), Optional.empty());
                admin.createTopics(List.of(topic)).all().get();
            }
        }
        for (int producer = 0; producer < settings.producers(); producer++) {
            var own = with(Map.of("batch.size", settings.batchBytes(), "compression.type", settings.compression()));
            producers.add(new KafkaProducer<>(own, new StringSerializer(), new ByteArraySerializer()));
        }
    }

    private Map<String, Object> with(Map<String, Object> own) {
        Map<String, Object> all = new HashMap<>(own);
        // A thousand clients would spend their time on registering metrics.
        all.putAll(Map.of("bootstrap.servers", settings.address(), "metric.reporters", ""));
        if (!settings.certificate().isEmpty()) {
            all.putAll(Map.of("security.protocol", "SSL", "ssl.truststore.type", "PEM", "ssl.truststore.location", settings.certificate()));
        }
        if (!settings.user().isEmpty()) {
            String login = "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\";";
            all.putAll(Map.of("security.protocol", "SASL_SSL", "sasl.mechanism", "SCRAM-SHA-512"));
            all.put("sasl.jaas.config", login.formatted(settings.user(), settings.password()));
        }
        return all;
    }

    @Override
    public void send(long number, byte[] value) {
        int producer = (int) (number % producers.size());
        Integer partition = producers.size() > 1 ? producer % settings.partitions() : null;
        String key = settings.isKeyed() ? Long.toString(number) : null;
        producers.get(producer).send(new ProducerRecord<>(settings.topic(), partition, key, value), (receipt, error) -> {
            if (error != null) {
                Load.fail(error);
            }
        });
    }

    @Override
    public Source subscribe(String name) {
        var consumer = consumer(Map.of("group.id", name, "auto.offset.reset", "earliest"));
        consumer.subscribe(List.of(settings.topic()));
        return new Polled(consumer);
    }

    @Override
    public Source readFromStart() {
        var consumer = consumer(Map.of("auto.offset.reset", "earliest"));
        consumer.assign(IntStream.range(0, settings.partitions()).mapToObj(it -> new TopicPartition(settings.topic(), it)).toList());
        return new Polled(consumer);
    }

    private KafkaConsumer<byte[], byte[]> consumer(Map<String, Object> own) {
        return new KafkaConsumer<>(with(own), new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private record Polled(KafkaConsumer<byte[], byte[]> consumer) implements Source {
        @Override
        public void poll(Consumer<byte[]> receiver) {
            consumer.poll(Duration.ofSeconds(1)).forEach(it -> receiver.accept(it.value()));
        }

        @Override
        public void close() {
            consumer.close();
        }
    }
}
