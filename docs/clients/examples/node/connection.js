// Connects to Thetis with TLS and SCRAM.
const fs = require("node:fs");
const { Kafka, logLevel } = require("kafkajs");

function variable(name) {
  const value = process.env[name];
  if (!value) throw new Error(`set the environment variable ${name}`);
  return value;
}

module.exports = new Kafka({
  brokers: variable("KAFKA_BROKERS").split(","),
  ssl: { ca: fs.readFileSync(variable("KAFKA_CA_FILE")) },
  sasl: {
    mechanism: "scram-sha-512",
    username: variable("KAFKA_USER"),
    password: variable("KAFKA_PASSWORD"),
  },
  logLevel: logLevel.WARN,
  // By default, the client writes some of its log to standard output.
  logCreator: () => (entry) => console.error(entry.label, JSON.stringify(entry.log)),
});
