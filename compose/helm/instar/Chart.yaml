apiVersion: v2
name: instar
description: An Instar cluster, a coordination store with etcd's v3 API
type: application
version: 0.8.0
appVersion: 0.8.0
keywords: [etcd, key-value, raft]
