apiVersion: v2
name: odgm
description: A replicated object store for zenoh networks
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.27.0-0"
keywords: [zenoh, object-store, raft, data-grid]
