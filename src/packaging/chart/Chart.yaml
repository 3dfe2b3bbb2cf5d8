apiVersion: v2
name: tetrarch
description: A replicated key-value store over HTTP in which every node leads part of the writes.
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.28.0-0"
