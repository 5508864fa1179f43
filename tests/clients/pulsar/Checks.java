// What programs do with Pulsar's Java client, against any broker that is empty: `Checks.java pulsar://HOST:PORT`.
// Prints a line for each check, and fails if one does.

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.schema.GenericRecord;
import org.apache.pulsar.client.api.transaction.Transaction;

public class Checks {
    static final int PATIENCE_S = 60;
    static final String[] NAMES = {
        "failover", "keys", "deadLetters", "delay", "seek", "pipeline", "cumulativePipeline", "pattern", "table", "schema", "chunks",
    };

    public static class Order {
        public String item = "tea";
    }

    final PulsarClient client;
    final String topic;

    Checks(PulsarClient client, String topic) {
        this.client = client;
        this.topic = topic;
    }

    public static void main(String[] arguments) throws Exception {
        int failures = 0;
        for (String name : NAMES) {
            try (PulsarClient client = PulsarClient.builder().serviceUrl(arguments[0]).enableTransaction(true).build()) {
                Checks.class.getDeclaredMethod(name).invoke(new Checks(client, "java-" + name));
                System.out.println(name + ": passed");
            } catch (Exception failure) {
                System.out.println(name + ": failed");
                failure.printStackTrace();
                failures++;
            }
        }
        System.exit(failures);
    }

    static void expect(Object found, Object expected) {
        if (!expected.equals(found)) throw new IllegalStateException(found + " instead of " + expected);
    }

    static <T> Message<T> next(Consumer<T> consumer) throws Exception {
        return Objects.requireNonNull(consumer.receive(PATIENCE_S, SECONDS), "no message came");
    }

    ProducerBuilder<String> producer() {
        return client.newProducer(Schema.STRING).topic(topic);
    }

    ConsumerBuilder<String> consumer(SubscriptionType type) {
        return client.newConsumer(Schema.STRING).subscriptionName("s").subscriptionType(type).isAckReceiptEnabled(true)
            .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest);
    }

    /** Writes the numbers below `count` in batches of ten. */
    List<MessageId> fill(int count) throws Exception {
        Producer<String> producer = producer().batchingMaxMessages(10).batchingMaxPublishDelay(PATIENCE_S, SECONDS).create();
        var sent = IntStream.range(0, count).mapToObj(n -> producer.sendAsync("" + n)).toList();
        producer.flush();
        return sent.stream().map(CompletableFuture::join).toList();
    }

    void failover() throws Exception {
        Consumer<String> first = consumer(SubscriptionType.Failover).topic(topic).consumerName("b")
            .acknowledgmentGroupTime(0, SECONDS).subscribe();
        List<MessageId> ids = fill(20);
        for (int n = 0; n < 20; n++) {
            Message<String> message = next(first);
            expect(message.getMessageId(), ids.get(n));
            if (n == 9) first.acknowledgeCumulative(message);
        }
        Consumer<String> second = consumer(SubscriptionType.Failover).topic(topic).consumerName("a").subscribe();
        first.close();
        expect(next(second).getValue(), "10");
    }

    /** Consumers join while messages flow. */
    void keys() throws Exception {
        BlockingQueue<Integer> received = new LinkedBlockingQueue<>();
        Producer<String> producer = producer().batcherBuilder(BatcherBuilder.KEY_BASED).create();
        for (int n = 0; n < 600; n++) {
            if (n % 200 == 0) {
                consumer(SubscriptionType.Key_Shared).topic(topic).messageListener((consumer, message) -> {
                    received.add(Integer.valueOf(message.getValue()));
                    consumer.acknowledgeAsync(message);
                }).subscribe();
            }
            producer.newMessage().key("" + n % 20).value("" + n).sendAsync();
        }
        int[] counts = new int[20];
        for (int left = 600; left > 0; left--) {
            int n = received.poll(PATIENCE_S, SECONDS);
            expect(n / 20, counts[n % 20]++);
        }
    }

    void deadLetters() throws Exception {
        Consumer<String> dead = consumer(SubscriptionType.Shared).topic(topic + "-dead").subscribe();
        Consumer<String> consumer = consumer(SubscriptionType.Shared).topic(topic).negativeAckRedeliveryDelay(100, MILLISECONDS)
            .deadLetterPolicy(DeadLetterPolicy.builder().maxRedeliverCount(2).deadLetterTopic(topic + "-dead").build()).subscribe();
        fill(1);
        for (int count = 0; count <= 2; count++) {
            Message<String> message = next(consumer);
            expect(message.getRedeliveryCount(), count);
            consumer.negativeAcknowledge(message);
        }
        expect(next(dead).getValue(), "0");
    }

    void delay() throws Exception {
        Consumer<String> consumer = consumer(SubscriptionType.Shared).topic(topic).subscribe();
        Producer<String> producer = producer().create();
        producer.newMessage().value("in an hour").deliverAfter(3600, SECONDS).send();
        producer.newMessage().value("soon").deliverAfter(2, SECONDS).send();
        expect(next(consumer).getValue(), "soon");
    }

    void seek() throws Exception {
        List<MessageId> ids = fill(30);
        Reader<String> reader =
            client.newReader(Schema.STRING).topic(topic).startMessageId(ids.get(14)).startMessageIdInclusive().create();
        for (int n = 14; n < 30; n++) expect(reader.readNext(PATIENCE_S, SECONDS).getValue(), "" + n);
        expect(reader.hasMessageAvailable(), false);
        reader.seek(ids.get(3));
        expect(reader.readNext(PATIENCE_S, SECONDS).getValue(), "3");
    }

    void pipeline() throws Exception {
        move(false);
    }

    void cumulativePipeline() throws Exception {
        move(true);
    }

    /** Moves messages in transactions that end within batches. Every third aborts, and its consumer starts again. */
    void move(boolean isCumulative) throws Exception {
        fill(40);
        var source = consumer(isCumulative ? SubscriptionType.Exclusive : SubscriptionType.Shared).topic(topic);
        Consumer<String> input = source.subscribe();
        Producer<String> output = producer().topic(topic + "-out").create();
        for (int round = 0; round < 15; round++) {
            Transaction transaction = client.newTransaction().build().get();
            for (int n = 0; n < 4; n++) {
                Message<String> message = next(input);
                output.newMessage(transaction).value(message.getValue()).sendAsync();
                if (!isCumulative) input.acknowledgeAsync(message.getMessageId(), transaction).get();
                else if (n == 3) input.acknowledgeCumulativeAsync(message.getMessageId(), transaction).get();
            }
            if (round % 3 == 1) {
                input.close();
                transaction.abort().get();
                input = source.subscribe();
            } else {
                transaction.commit().get();
            }
        }
        output.send("end");
        Consumer<String> results = consumer(SubscriptionType.Exclusive).topic(topic + "-out").subscribe();
        Set<String> moved = new HashSet<>();
        for (int n = 0; n < 40; n++) moved.add(next(results).getValue());
        expect(moved.size(), 40);
        expect(next(results).getValue(), "end");
    }

    /** The client would look for new topics only after an hour, so the broker has to tell it. */
    void pattern() throws Exception {
        Consumer<String> consumer = consumer(SubscriptionType.Shared).topicsPattern("persistent://public/default/" + topic + "-\\d")
            .patternAutoDiscoveryPeriod(3600, SECONDS).subscribe();
        producer().topic(topic + "-x").create().send("x");
        for (String name : List.of("1", "2")) {
            producer().topic(topic + "-" + name).create().send(name);
            expect(next(consumer).getValue(), name);
        }
    }

    void table() throws Exception {
        Producer<String> producer = producer().create();
        for (String[] pair : new String[][] {{"a", "1"}, {"b", "2"}, {"a", "3"}, {"b", null}}) {
            producer.newMessage().key(pair[0]).value(pair[1]).send();
        }
        producer.newMessage().key("end").value("4").send();
        TableView<String> table = client.newTableViewBuilder(Schema.STRING).topic(topic).create();
        for (int n = 0; n < PATIENCE_S * 10 && !table.containsKey("end"); n++) Thread.sleep(100);
        expect(table.entrySet(), Map.of("a", "3", "end", "4").entrySet());
    }

    void schema() throws Exception {
        client.newProducer(Schema.AVRO(Order.class)).topic(topic).create().send(new Order());
        Reader<GenericRecord> reader = client.newReader(Schema.AUTO_CONSUME()).topic(topic).startMessageId(MessageId.earliest).create();
        expect(reader.readNext(PATIENCE_S, SECONDS).getValue().getField("item"), "tea");
    }

    /** All chunks of a message have to reach the same consumer. */
    void chunks() throws Exception {
        BlockingQueue<String> received = new LinkedBlockingQueue<>();
        for (int n = 0; n < 2; n++) {
            consumer(SubscriptionType.Shared).topic(topic).messageListener((c, message) -> received.add(message.getValue())).subscribe();
        }
        String large = "0123456789".repeat(700_000);
        producer().enableBatching(false).enableChunking(true).create().send(large);
        expect(large.equals(received.poll(PATIENCE_S, SECONDS)), true);
    }
}
