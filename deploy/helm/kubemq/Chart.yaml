apiVersion: v2
name: kubemq
description: Message broker that speaks the KubeMQ API, as a cluster of three nodes
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.26.0-0"
