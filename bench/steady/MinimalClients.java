// The clients of the minimal server (`bench/src/steady/minimal.rs`). They send as often as those of Kafka or Pulsar do.

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

final class MinimalClients implements Clients {
    private static final int READ_BYTES = 1 << 20;

    private final Settings settings;
    private final int lingerMillis;
    private final List<Producer> producers = new ArrayList<>();
    private final ScheduledExecutorService sender = Executors.newSingleThreadScheduledExecutor();

    /** A request leaves so long after its first record. */
    MinimalClients(Settings settings, int lingerMillis) throws IOException {
        this.settings = settings;
        this.lingerMillis = lingerMillis;
        Selector responses = Selector.open();
        for (int producer = 0; producer < settings.producers(); producer++) {
            SocketChannel socket = connect('P');
            socket.configureBlocking(false).register(responses, SelectionKey.OP_READ);
            producers.add(new Producer(socket));
        }
        var ignored = ByteBuffer.allocateDirect(READ_BYTES);
        new Thread(() -> {
            while (true) {
                perform(() -> responses.select(key -> perform(() -> ((SocketChannel) key.channel()).read(ignored.clear()))));
            }
        }).start();
    }

    private SocketChannel connect(char role) throws IOException {
        String[] address = settings.address().split(":");
        var socket = SocketChannel.open(new InetSocketAddress(address[0], Integer.parseInt(address[1])));
        socket.setOption(StandardSocketOptions.TCP_NODELAY, true).write(ByteBuffer.wrap(new byte[] {(byte) role}));
        return socket;
    }

    private interface Io {
        void run() throws IOException;
    }

    private static void perform(Io io) {
        try {
            io.run();
        } catch (IOException error) {
            Load.fail(new UncheckedIOException(error));
        }
    }

    private final class Producer {
        private final SocketChannel socket;
        private List<byte[]> batch = new ArrayList<>();

        Producer(SocketChannel socket) {
            this.socket = socket;
        }

        synchronized void add(byte[] value) {
            if (batch.isEmpty()) {
                sender.schedule(() -> perform(this::sendBatch), lingerMillis, TimeUnit.MILLISECONDS);
            }
            batch.add(value);
        }

        private synchronized List<byte[]> takeBatch() {
            List<byte[]> taken = batch;
            batch = new ArrayList<>();
            return taken;
        }

        private void sendBatch() throws IOException {
            List<byte[]> values = takeBatch();
            int bytes = values.size() * Load.RECORD_BYTES;
            var request = ByteBuffer.allocate(Integer.BYTES + bytes).putInt(bytes);
            values.forEach(request::put);
            for (request.flip(); request.hasRemaining(); ) {
                socket.write(request);
            }
        }
    }

    @Override
    public void send(long number, byte[] value) {
        producers.get((int) (number % producers.size())).add(value);
    }

    @Override
    public Source subscribe(String name) throws IOException {
        SocketChannel socket = connect('C');
        socket.read(ByteBuffer.allocate(1));
        return new Received(socket, ByteBuffer.allocateDirect(READ_BYTES));
    }

    @Override
    public Source readFromStart() {
        throw new UnsupportedOperationException("the minimal server keeps no records");
    }

    private record Received(SocketChannel socket, ByteBuffer arrived) implements Source {
        @Override
        public void poll(Consumer<byte[]> receiver) throws IOException {
            if (socket.read(arrived) < 0) {
                throw new IOException("the server has closed the connection");
            }
            for (arrived.flip(); arrived.remaining() >= Load.RECORD_BYTES; ) {
                byte[] value = new byte[Load.RECORD_BYTES];
                arrived.get(value);
                receiver.accept(value);
            }
            arrived.compact();
        }

        @Override
        public void close() {
            perform(socket::close);
        }
    }
}
