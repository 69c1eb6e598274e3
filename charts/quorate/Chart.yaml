apiVersion: v2
name: quorate
description: Runs strongly consistent clusters that serve the etcd v3 API
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.33.0-0"
keywords: [etcd, raft, key-value, operator]
