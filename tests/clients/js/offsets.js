// Reads the committed records of a topic with kafkajs; the same arguments and output as clients/go/offsets.go.
'use strict'

const { Kafka, logLevel } = require('kafkajs')

const [bootstrap, topic, ...words] = process.argv.slice(2)
const awaited = new Map(words.map((word, partition) => [partition, Number(word)]).filter(([, last]) => last >= 0))
const consumer = new Kafka({ brokers: [bootstrap], logLevel: logLevel.ERROR }).consumer({ groupId: `${topic}-kafkajs` })

async function main() {
  if (awaited.size === 0) return
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  await consumer.run({
    autoCommit: false,
    eachMessage: async ({ partition, message }) => {
      console.log(`${partition} ${message.offset}`)
      if (Number(message.offset) >= awaited.get(partition)) awaited.delete(partition)
      if (awaited.size === 0) process.exit(0)
    },
  })
}

main().catch((error) => {
  console.error(error.stack)
  process.exit(1)
})
