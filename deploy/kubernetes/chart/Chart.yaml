apiVersion: v2
name: jobserver
description: A highly available Spark job server. Install it in a namespace of its own.
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
