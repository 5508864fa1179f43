// Prints the records of the topic "orders" as a member of the group "billing", until Ctrl-C.
const kafka = require("./connection");

async function main() {
  // disconnect() waits for the open fetch, which takes up to maxWaitTimeInMs.
  const consumer = kafka.consumer({ groupId: "billing", maxWaitTimeInMs: 500 });
  // Resolves with nothing after a signal, or with an error that the client does not retry.
  const stopped = new Promise((resolve) => {
    for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => resolve());
    consumer.on(consumer.events.CRASH, ({ payload }) => {
      if (!payload.restart) resolve(payload.error);
    });
  });
  try {
    await consumer.connect();
    await consumer.subscribe({ topics: ["orders"], fromBeginning: true });
    await consumer.run({
      // The client commits a record's offset only after this function has returned.
      eachMessage: async ({ message }) => console.log(`${message.key}: ${message.value}`),
    });
    const error = await stopped;
    if (error) throw error;
  } finally {
    await consumer.disconnect();
  }
}

main().catch((error) => {
  console.error(`could not read: ${error.message}`);
  process.exitCode = 1;
});
