// The clients of `bench steady`: sends at a fixed rate, and measures from when a record was due until each consumer has it.
// A server that holds the producer up is thus charged for all records that had to wait.
//
// Takes a command from each line of its input, and responds with a line of JSON:
//   run SECONDS   sends for so long, and waits until all consumers have everything
//   read COUNT    reads so many records from the start, with a new consumer

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.List;
import java.util.Locale;
import java.util.Random;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;

final class Load {
    static final int RECORD_BYTES = 1024;
    /** A record begins with its number and the time at which it was due. */
    private static final int HEADER_BYTES = 16;
    /** The rest is one of so many pieces of text, which do not overlap. */
    private static final int FILLERS = 4096;
    private static final byte[] FILLER = events(FILLERS * RECORD_BYTES);
    /** A shorter sleep would cost the servers their processors. It adds to the latency of all of them alike. */
    private static final long SLEEP_NANOS_MIN = 500_000;
    private static final long PATIENCE_SECONDS = 170;

    /** The records of one command. Each consumer has a row of latencies, in nanoseconds. */
    private record Round(long first, long[][] latencies, CountDownLatch missing) {}

    private final Clients.Settings settings;
    private final Clients clients;
    private volatile Round round;
    private long sent;

    private Load(Clients.Settings settings, Clients clients) {
        this.settings = settings;
        this.clients = clients;
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        int[] numbers = Arrays.stream(arguments).skip(7).mapToInt(Integer::parseInt).toArray();
        var settings = new Clients.Settings(
                arguments[1], arguments[2], arguments[3], arguments[4], arguments[5], arguments[6],
                numbers[0], numbers[1], numbers[2], numbers[3] != 0, numbers[4], numbers[5]);
        var load = new Load(settings, switch (arguments[0]) {
            case "Kafka" -> new KafkaClients(settings);
            case "Pulsar" -> new PulsarClients(settings);
            // The default times for which their producers gather records.
            case "MinimalKafka" -> new MinimalClients(settings, 5);
            case "MinimalPulsar" -> new MinimalClients(settings, 1);
            default -> throw new IllegalArgumentException("there are no clients " + arguments[0]);
        });
        for (int consumer = 0; consumer < settings.consumers(); consumer++) {
            load.follow(consumer);
        }
        var commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line = commands.readLine(); line != null; line = commands.readLine()) {
            System.out.println(load.obey(line.split(" ")));
        }
        Runtime.getRuntime().halt(0);
    }

    /** Events in JSON, so that compression has usual work. */
    private static byte[] events(int bytes) {
        var random = new Random(1);
        var text = new StringBuilder();
        String[] states = {"created", "paid", "packed", "shipped", "delivered", "returned"};
        while (text.length() < bytes) {
            text.append("{\"order\":").append(random.nextInt(100_000_000));
            text.append(",\"customer\":\"").append(Integer.toHexString(random.nextInt()));
            text.append("\",\"state\":\"").append(states[random.nextInt(states.length)]);
            text.append("\",\"currency\":\"EUR\",\"amount_cents\":").append(random.nextInt(100_000)).append('}');
        }
        return text.toString().getBytes(StandardCharsets.US_ASCII);
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private String obey(String[] words) throws InterruptedException {
        int first = Integer.parseInt(words[1]);
        switch (words[0]) {
            case "run":
                return run(first);
            case "read":
                return String.format(Locale.ROOT, "{\"records\": %d}", read(first));
            default:
                throw new IllegalArgumentException("there is no command " + words[0]);
        }
    }

    private String run(int seconds) throws InterruptedException {
        int count = seconds * settings.rate();
        round = new Round(sent, new long[settings.consumers()][count], new CountDownLatch(settings.consumers() * count));
        long began = System.nanoTime();
        for (int index = 0; index < count; index++) {
            long due = began + index * 1_000_000_000L / settings.rate();
            for (long left = due - System.nanoTime(); left > 0; left = due - System.nanoTime()) {
                LockSupport.parkNanos(Math.max(left, SLEEP_NANOS_MIN));
            }
            var value = ByteBuffer.allocate(RECORD_BYTES).putLong(sent).putLong(due);
            clients.send(sent, value.put(FILLER, (int) (sent % FILLERS) * RECORD_BYTES, RECORD_BYTES - HEADER_BYTES).array());
            sent++;
        }
        if (!round.missing().await(PATIENCE_SECONDS, TimeUnit.SECONDS)) {
            throw new IllegalStateException(round.missing().getCount() + " records have not arrived");
        }
        long[] sorted = Arrays.stream(round.latencies()).flatMapToLong(Arrays::stream).sorted().toArray();
        List<Object> figures = new ArrayList<>(List.of(count));
        for (double share : new double[] {0.5, 0.99, 0.999}) {
            figures.add(sorted[(int) (share * (sorted.length - 1))] / 1e6);
        }
        return String.format(Locale.ROOT, "{\"records\": %d, \"latencies_ms\": [%f, %f, %f]}", figures.toArray());
    }

    private void follow(int consumer) throws Exception {
        Clients.Source source = clients.subscribe(settings.topic() + "-" + consumer);
        var seen = new BitSet();
        new Thread(() -> {
            while (true) {
                poll(source, value -> {
                    if (clients.deliversAgain() && seen.get(Math.toIntExact(ByteBuffer.wrap(value).getLong()))) {
                        return;
                    }
                    Round now = round;
                    int index = (int) (check(value, seen) - now.first());
                    now.latencies()[consumer][index] = System.nanoTime() - ByteBuffer.wrap(value).getLong(8);
                    now.missing().countDown();
                });
            }
        }).start();
    }

    /** Returns how many records came, which may be a few more. */
    private int read(int count) {
        var seen = new BitSet();
        int[] found = {0};
        try (Clients.Source source = clients.readFromStart()) {
            while (found[0] < count) {
                poll(source, value -> {
                    check(value, seen);
                    found[0]++;
                });
            }
        } catch (Exception error) {
            fail(error);
        }
        return found[0];
    }

    private static void poll(Clients.Source source, Consumer<byte[]> receiver) {
        try {
            source.poll(receiver);
        } catch (Exception error) {
            fail(error);
        }
    }

    /** The number of a record that is whole and has not come before. */
    private static int check(byte[] value, BitSet seen) {
        int number = Math.toIntExact(ByteBuffer.wrap(value).getLong());
        int filler = number % FILLERS * RECORD_BYTES;
        boolean isWhole = Arrays.equals(value, HEADER_BYTES, value.length, FILLER, filler, filler + RECORD_BYTES - HEADER_BYTES);
        if (!isWhole || seen.get(number)) {
            throw new IllegalStateException("record " + number + (isWhole ? " came twice" : " is damaged"));
        }
        seen.set(number);
        return number;
    }
}
