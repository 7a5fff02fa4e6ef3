apiVersion: v2
name: raptormq
description: RaptorMQ, a drop-in replacement for Apache RocketMQ, with automatic failover
type: application
version: 2.0.0
appVersion: 2.0.0
kubeVersion: ">=1.25.0-0"
keywords: [rocketmq, messaging]
annotations:
  licenses: Apache-2.0
  # The default of image.repository, for the upgrade check: a template cannot read the defaults of values.yaml.
  defaultImage: raptormq
