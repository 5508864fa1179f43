import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.transaction.Transaction;

/**
 * Copies a topic to another one in transactions: Copy URL FROM TO
 *
 * <p>Prints a line for each transaction that fails, and judges nothing. The end of standard input ends it.
 */
public final class Copy {
    static final int MESSAGES_MAX = 20;

    private Copy() {}

    public static void main(String[] arguments) throws Exception {
        PulsarClient client = PulsarClient.builder().serviceUrl(arguments[0]).enableTransaction(true).build();
        Consumer<byte[]> consumer = client.newConsumer().topic(arguments[1]).subscriptionName("copy")
                .subscriptionType(SubscriptionType.Shared).enableBatchIndexAcknowledgment(true)
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest).subscribe();
        Producer<byte[]> producer = client.newProducer().topic(arguments[2]).sendTimeout(0, SECONDS).create();
        CompletableFuture.runAsync(() -> {
            new java.util.Scanner(System.in).hasNext();
            Runtime.getRuntime().halt(0);
        });
        while (true) {
            List<Message<byte[]>> messages = new ArrayList<>(List.of(consumer.receive()));
            for (Message<byte[]> next; messages.size() < MESSAGES_MAX && (next = consumer.receive(1, MILLISECONDS)) != null; ) {
                messages.add(next);
            }
            Transaction transaction = client.newTransaction().withTransactionTimeout(600, SECONDS).build().get();
            List<CompletableFuture<?>> steps = new ArrayList<>();
            for (Message<byte[]> message : messages) {
                steps.add(producer.newMessage(transaction).value(message.getData()).sendAsync());
                steps.add(consumer.acknowledgeAsync(message.getMessageId(), transaction));
            }
            try {
                CompletableFuture.allOf(steps.toArray(CompletableFuture<?>[]::new)).get();
                transaction.commit().get();
            } catch (ExecutionException failure) {
                System.out.println(failure.getCause().toString().replace('\n', ' '));
                transaction.abort().get();
                messages.forEach(consumer::negativeAcknowledge);
                consumer.redeliverUnacknowledgedMessages();
            }
        }
    }
}
