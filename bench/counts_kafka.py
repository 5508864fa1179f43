"""The Kafka clients of `bench counts`. They send one request at a time, and check every offset and every batch."""

import struct
from collections.abc import Sequence

from aged_client import BATCH_BYTES, FETCH_BYTES, PARTITION_FETCH_BYTES, VALUE, Client, check

FETCH_WITH_SESSION = (1, 7)
FETCH_WAIT_MS = 20_000


class Producer(Client):
    def __init__(self, address: str, topic: str, partitions: Sequence[int]) -> None:
        super().__init__(address, topic)
        self.partitions, self.end = partitions, 0
        self.batches = self.produce_request(partitions)

    def send(self) -> None:
        """Appends a batch to each partition."""
        self.socket.sendall(self.batches)
        response, count, at = self.receive()
        results = sorted(struct.iter_unpack(">ihq16x", response[at : at + 30 * count]))
        for partition, code, _ in results:
            check(code, partition)
        if results != [(partition, 0, self.end) for partition in self.partitions]:
            raise RuntimeError(f"expected offset {self.end}, and got (partition, error, offset) {results}")
        self.end += 1


class Consumer(Client):
    """Reads in a fetch session. A request names only the partitions whose offsets have changed."""

    def __init__(self, address: str, topic: str, partitions: Sequence[int], offset: int) -> None:
        super().__init__(address, topic)
        self.offsets, self.changed = dict.fromkeys(partitions, offset), list(partitions)
        self.session, self.epoch = 0, 0

    def send_fetch(self) -> None:
        fields = struct.pack(">iiiibii", -1, FETCH_WAIT_MS, 1, FETCH_BYTES, 0, self.session, self.epoch)
        parts = [struct.pack(">iqqi", it, self.offsets[it], -1, PARTITION_FETCH_BYTES) for it in self.changed]
        no_forgotten_topics = bytes(4)
        self.socket.sendall(self.request(FETCH_WITH_SESSION, fields, parts, no_forgotten_topics))
        self.epoch, self.changed = self.epoch + 1, []

    def receive_until(self, end: int) -> None:
        """Takes the response to `send_fetch`, and fetches again until all partitions are at `end`."""
        self.receive_batches()
        while min(self.offsets.values()) < end:
            self.send_fetch()
            self.receive_batches()

    def receive_batches(self) -> None:
        response, count, at = self.receive(field_bytes=10)
        code, self.session = struct.unpack_from(">hi", response, 8)
        if code or not self.session or not count:
            raise RuntimeError(f"a fetch has returned error {code}, session {self.session} and {count} partitions")
        for _ in range(count):
            partition, code, length = struct.unpack_from(">ih28xi", response, at)
            check(code, partition)
            first, at = at + 38, at + 38 + max(length, 0)
            for start in range(first, at - BATCH_BYTES + 1, BATCH_BYTES):
                (offset,) = struct.unpack_from(">q", response, start)
                if offset != self.offsets[partition] or not response.endswith(VALUE, start, start + BATCH_BYTES - 1):
                    raise RuntimeError(f"partition {partition} has a wrong batch at offset {self.offsets[partition]}")
                self.offsets[partition] += 1
            if length > 0:
                self.changed.append(partition)
