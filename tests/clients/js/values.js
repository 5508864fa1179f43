// Prints the first values of a topic as kafkajs reads them, in hexadecimal, one a line; judges nothing.
'use strict'

const { Kafka, logLevel } = require('kafkajs')

const [bootstrap, topic, count] = process.argv.slice(2)
const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING })
const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 })

async function main() {
  let left = Number(count)
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ message }) => {
      console.log(message.value.toString('hex'))
      if (--left === 0) consumer.disconnect()
    },
  })
}

main()
