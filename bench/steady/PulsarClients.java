// Apache Pulsar's Java client, with its defaults but for the size of batches, compression and TLS. The topic exists already.

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.CompressionType;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.ConsumerBuilder;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.SubscriptionMode;

final class PulsarClients implements Clients {
    /** Each producer picks one of so many connections at random, so hardly two share one. */
    private static final int CONNECTIONS_FOR_MANY = 1_000_000;
    /** Opening a thousand partitions takes a while on a small machine. */
    private static final int OPERATION_TIMEOUT_SECONDS = 150;

    private final Settings settings;
    private final PulsarClient client;
    private final List<Producer<byte[]>> producers = new ArrayList<>();
    private int readers;

    PulsarClients(Settings settings) throws PulsarClientException {
        this.settings = settings;
        client = connect(1);
        if (settings.producers() > 0) {
            // What no subscription needs is deleted, and could not be read again.
            consumer("keeps").subscribe().close();
        }
        boolean areMany = settings.producers() > 1;
        PulsarClient theirs = areMany ? connect(CONNECTIONS_FOR_MANY) : client;
        for (int producer = 0; producer < settings.producers(); producer++) {
            String topic = settings.topic() + (areMany ? "-partition-" + producer % settings.partitions() : "");
            var builder = theirs.newProducer().topic(topic).batchingMaxBytes(settings.batchBytes());
            builder.compressionType(CompressionType.valueOf(settings.compression().toUpperCase(Locale.ROOT)));
            // By default, a batch of less than 4 KiB is not compressed.
            builder.compressionMinMsgBodySize(0);
            producers.add(builder.blockIfQueueFull(true).sendTimeout(0, TimeUnit.SECONDS).create());
        }
    }

    private PulsarClient connect(int connections) throws PulsarClientException {
        return PulsarClient.builder()
                .serviceUrl((settings.certificate().isEmpty() ? "pulsar://" : "pulsar+ssl://") + settings.address())
                .tlsTrustCertsFilePath(settings.certificate())
                .connectionsPerBroker(connections)
                .operationTimeout(OPERATION_TIMEOUT_SECONDS, TimeUnit.SECONDS)
                .build();
    }

    private ConsumerBuilder<byte[]> consumer(String subscription) {
        var builder = client.newConsumer().topic(settings.topic()).subscriptionName(subscription);
        return builder.subscriptionInitialPosition(SubscriptionInitialPosition.Earliest);
    }

    @Override
    public void send(long number, byte[] value) {
        var message = producers.get((int) (number % producers.size())).newMessage().value(value);
        (settings.isKeyed() ? message.key(Long.toString(number)) : message).sendAsync().whenComplete((id, error) -> {
            if (error != null) {
                Load.fail(error);
            }
        });
    }

    @Override
    public Source subscribe(String name) throws PulsarClientException {
        return new Received(consumer(name).subscribe(), true);
    }

    @Override
    public boolean deliversAgain() {
        return true;
    }

    @Override
    public Source readFromStart() throws PulsarClientException {
        return new Received(consumer("reader-" + readers++).subscriptionMode(SubscriptionMode.NonDurable).subscribe(), false);
    }

    private record Received(Consumer<byte[]> consumer, boolean acknowledges) implements Source {
        @Override
        public void poll(java.util.function.Consumer<byte[]> receiver) throws PulsarClientException {
            Message<byte[]> message = consumer.receive();
            receiver.accept(message.getData());
            if (acknowledges) {
                consumer.acknowledgeAsync(message);
            }
        }

        @Override
        public void close() {
            consumer.closeAsync().join();
        }
    }
}
