apiVersion: v2
name: mainstay
description: An etcd cluster that manages its own membership, with TLS, monitoring and continuous backups
type: application
version: 0.1.0
appVersion: "3.7.5"
kubeVersion: ">=1.25.0-0"
keywords: [etcd]
