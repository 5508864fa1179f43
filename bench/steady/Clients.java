// What `Load` needs of the clients of one protocol.

import java.util.function.Consumer;

interface Clients {
    /** One load on one topic, as `bench/src/steady/loads.rs` describes it. `certificate` and `user` may be empty. */
    record Settings(
            String address,
            String topic,
            String certificate,
            String compression,
            String user,
            String password,
            int partitions,
            int rate,
            int batchBytes,
            boolean isKeyed,
            int producers,
            int consumers) {}

    /** The records of one consumer, as they arrive. */
    interface Source extends AutoCloseable {
        /** Hands over what has arrived. Waits a moment if that is nothing. */
        void poll(Consumer<byte[]> receiver) throws Exception;

        @Override
        void close();
    }

    /** Does not wait for the acknowledgement. A failure ends the program. */
    void send(long number, byte[] value);

    /** A member of a group, or of a subscription, that has no other. It stores its position, as applications do. */
    Source subscribe(String name) throws Exception;

    /** Whether such a member gets records again that it had not acknowledged when their partition moved. */
    default boolean deliversAgain() {
        return false;
    }

    /** Reads from the start, and stores nothing. */
    Source readFromStart() throws Exception;
}
