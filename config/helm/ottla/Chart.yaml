apiVersion: v2
name: ottla
description: A Kafka-compatible cluster
type: application
version: 0.6.0-dev
appVersion: "0.6.0-dev"
kubeVersion: ">=1.27.0-0"
keywords: [kafka, streaming]
