apiVersion: v2
name: thetis
description: A durable stream store for clients of Apache Kafka and Apache Pulsar
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.25.0-0"
