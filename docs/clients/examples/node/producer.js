// Writes three records to the topic "orders".
const { Partitioners } = require("kafkajs");
const kafka = require("./connection");

async function main() {
  // This partitioner assigns keys to partitions as the Java client does.
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  try {
    await producer.connect();
    const messages = [1, 2, 3].map((number) => ({ key: `customer-${number}`, value: `order ${number}` }));
    // By default, send() waits for all in-sync replicas.
    await producer.send({ topic: "orders", messages });
    console.log(`wrote ${messages.length} records`);
  } finally {
    await producer.disconnect();
  }
}

main().catch((error) => {
  console.error(`could not write: ${error.message}`);
  process.exitCode = 1;
});
