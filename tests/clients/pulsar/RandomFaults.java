import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.transaction.Transaction;

/**
 * The clients of Pulsar's Java library in the test of random faults: RandomFaults ADDRESSES HTTP PARTITIONS
 *
 * <p>Prints the events that tests/e2e/random_faults/history.rs describes, and judges nothing. A line on standard input
 * ends the writing; the end of that input ends the program. Each partition has its own producers and consumers.
 */
public final class RandomFaults {
    static final String INPUT = "pulsar-input";
    static final String OUTPUT = "pulsar-output";
    static final String PADDING = " " + "x".repeat(500);
    static final long WRITE_EVERY_MS = 100;
    static final long POLL_EVERY_MS = 500;
    static final int TIMEOUT_S = 10;
    static final int TRANSACTION_TIMEOUT_S = 15;
    static final int ABORT_EVERY = 5;
    static final long ABORTED = -1;
    static final int FAILED_BEGINS_MAX = 3;

    static String addresses;
    static PulsarClient client;
    static volatile boolean isStopped;

    final int partition;
    /** The client that begins this partition's transactions, and how often in a row that has failed. */
    PulsarClient coordinator = client;
    int failedBegins;

    RandomFaults(int partition) {
        this.partition = partition;
    }

    interface Role {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        administer(arguments[1], "POST", "namespaces/public/default/deduplication", "true");
        for (String topic : List.of(INPUT, OUTPUT)) {
            administer(arguments[1], "PUT", "persistent/public/default/" + topic + "/partitions", arguments[2]);
        }
        addresses = arguments[0];
        client = connect();
        List<RandomFaults> all = new ArrayList<>();
        while (all.size() < Integer.parseInt(arguments[2])) all.add(new RandomFaults(all.size()));
        for (RandomFaults one : all) {
            start(one::produce);
            start(one::consume);
            start(one::copy);
            start(() -> one.read("output", OUTPUT));
        }
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        input.readLine();
        isStopped = true;
        for (RandomFaults one : all) {
            start(() -> one.read("final-input", INPUT));
            start(() -> one.read("final-output", OUTPUT));
        }
        input.readLine();
        Runtime.getRuntime().halt(0);
    }

    static PulsarClient connect() throws Exception {
        // A paused node, or one that is cut off, closes no connection.
        return insist("client", () -> PulsarClient.builder().serviceUrl("pulsar://" + addresses)
                .enableTransaction(true).keepAliveInterval(5, SECONDS).connectionTimeout(2, SECONDS)
                .connectionsPerBroker(4).operationTimeout(TIMEOUT_S, SECONDS).maxBackoffInterval(1, SECONDS).build());
    }

    static void administer(String address, String method, String path, String body) throws Exception {
        var url = URI.create("http://" + address + "/admin/v2/" + path).toURL();
        var request = (HttpURLConnection) url.openConnection(Proxy.NO_PROXY);
        request.setRequestMethod(method);
        request.setRequestProperty("Content-Type", "application/json");
        request.setDoOutput(true);
        request.getOutputStream().write(body.getBytes());
        request.getInputStream().close();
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

    static void fail(Throwable failure) {
        failure.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    static void log(String role, Exception failure) {
        System.err.println(Instant.now() + " " + role + " " + failure);
    }

    static <T> T insist(String role, Callable<T> act) throws Exception {
        while (true) {
            try {
                return act.call();
            } catch (PulsarClientException failure) {
                log(role, failure);
                Thread.sleep(POLL_EVERY_MS);
            }
        }
    }

    static long number(Message<String> message) {
        return Long.parseLong(message.getValue().split(" ")[0]);
    }

    void say(String role, String event, long number) {
        System.out.println(role + " " + event + " " + partition + " " + number);
    }

    String name(String topic) {
        return topic + "-partition-" + partition;
    }

    /** Without batches, since the acknowledgement of a part of a batch is not promised to last. */
    Producer<String> producer(String role, String topic) throws Exception {
        return insist(role, () -> client.newProducer(Schema.STRING).topic(name(topic)).enableBatching(false)
                .sendTimeout(0, SECONDS).create());
    }

    Consumer<String> subscribe(String role) throws Exception {
        return insist(role, () -> client.newConsumer(Schema.STRING).topic(name(INPUT)).subscriptionName(role)
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest).isAckReceiptEnabled(true)
                .acknowledgmentGroupTime(0, SECONDS).subscribe());
    }

    /** At least one message. It waits first, so that the load does not depend on how fast the cluster is. */
    static List<Message<String>> poll(Consumer<String> consumer) throws Exception {
        Thread.sleep(POLL_EVERY_MS);
        List<Message<String>> messages = new ArrayList<>();
        Message<String> next;
        while ((next = consumer.receive(TIMEOUT_S, SECONDS)) == null) {
            System.err.println(Instant.now() + " " + consumer.getSubscription() + " gets nothing from " + consumer.getTopic()
                    + "; connected: " + consumer.isConnected());
        }
        for (; next != null; next = consumer.receive(1, MILLISECONDS)) messages.add(next);
        return messages;
    }

    void produce() throws Exception {
        Producer<String> producer = producer("producer", INPUT);
        CompletableFuture<MessageId> last = CompletableFuture.completedFuture(null);
        long count = 0;
        for (; !isStopped; count++) {
            long number = count;
            last = producer.sendAsync(number + PADDING).whenComplete((id, failure) -> {
                if (failure != null) fail(failure);
                say("producer", "wrote", number);
            });
            Thread.sleep(WRITE_EVERY_MS);
        }
        last.get();
        say("producer", "finished", count);
    }

    /**
     * A subscription with confirmed acknowledgements. After a reconnection, messages may be in the client's queue again
     * when their acknowledgement is confirmed. So a position counts as committed only once the message there arrives.
     */
    void consume() throws Exception {
        Consumer<String> consumer = subscribe("consumer");
        long expected = 0;
        long acknowledged = 0;
        while (true) {
            List<Message<String>> messages = poll(consumer);
            for (Message<String> message : messages) {
                long number = number(message);
                if (number != expected) {
                    say("consumer", "fetched", number);
                    say("consumer", "seek", number);
                }
                say("consumer", "read", number);
                say("consumer", "committed", Math.min(acknowledged, number));
                expected = number + 1;
            }
            try {
                consumer.acknowledgeCumulativeAsync(messages.get(messages.size() - 1)).get(TIMEOUT_S, SECONDS);
                acknowledged = Math.max(acknowledged, expected);
            } catch (ExecutionException | TimeoutException failure) {
                log("consumer", failure);
            }
        }
    }

    /** Copies the input to the output exactly once. After an abort or a failure it subscribes again. */
    void copy() throws Exception {
        Producer<String> producer = producer("transactions", OUTPUT);
        while (true) {
            Consumer<String> consumer = subscribe("transactions");
            try {
                copyWith(producer, consumer);
            } catch (ExecutionException | TimeoutException failure) {
                log("transactions", failure);
            }
            try {
                consumer.close();
            } catch (PulsarClientException failure) {
                log("transactions", failure);
            }
        }
    }

    void copyWith(Producer<String> producer, Consumer<String> consumer) throws Exception {
        List<Message<String>> messages = poll(consumer);
        long next = number(messages.get(0));
        say("transactions", "fetched", next);
        for (int count = 1; count < ABORT_EVERY; count++) {
            for (Message<String> message : messages) {
                // The client has reconnected, and messages come again.
                if (number(message) != next++) {
                    System.err.println(Instant.now() + " transactions expected " + (next - 1) + ", got " + number(message));
                    return;
                }
            }
            transact(producer, consumer, messages, false);
            say("transactions", "committed", next);
            messages = poll(consumer);
        }
        transact(producer, consumer, messages, true);
    }

    /** After a node is killed, the client can go on using its closed connection to the coordinator. A new one does not. */
    Transaction begin() throws Exception {
        if (failedBegins >= FAILED_BEGINS_MAX) {
            System.err.println(Instant.now() + " transactions begin with a new client");
            coordinator = connect();
            failedBegins = 0;
        }
        failedBegins++;
        Transaction transaction = coordinator.newTransaction().withTransactionTimeout(TRANSACTION_TIMEOUT_S, SECONDS)
                .build().get(TIMEOUT_S, SECONDS);
        failedBegins = 0;
        return transaction;
    }

    void transact(Producer<String> producer, Consumer<String> consumer, List<Message<String>> messages, boolean aborts)
            throws Exception {
        Transaction transaction = begin();
        try {
            List<CompletableFuture<?>> steps = new ArrayList<>();
            for (Message<String> message : messages) {
                String value = Long.toString(aborts ? ABORTED : number(message));
                steps.add(producer.newMessage(transaction).value(value).sendAsync());
                // Until the first send has added the partition to the transaction, the client may reorder sends.
                if (steps.size() == 1) steps.get(0).get(TIMEOUT_S, SECONDS);
            }
            MessageId last = messages.get(messages.size() - 1).getMessageId();
            steps.add(consumer.acknowledgeCumulativeAsync(last, transaction));
            for (CompletableFuture<?> step : steps) step.get(TIMEOUT_S, SECONDS);
        } catch (ExecutionException | TimeoutException failure) {
            transaction.abort();
            throw failure;
        }
        (aborts ? transaction.abort() : transaction.commit()).get(TIMEOUT_S, SECONDS);
    }

    void read(String role, String topic) throws Exception {
        var reader = insist(role, () -> client.newReader(Schema.STRING).topic(name(topic))
                .startMessageId(MessageId.earliest).create());
        while (true) say(role, "read", number(reader.readNext()));
    }
}
