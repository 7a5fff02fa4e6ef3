# Two name servers, two masters and two slaves on this machine: run `docker compose up` in the `docker` directory that
# `raptormq dist` writes. Clients use 127.0.0.1:9876;127.0.0.1:9877. REPLICATION=2m-2s-sync makes sends wait for the slaves.
# The service namesrv-1 builds the image, so no service pulls it.
x-broker: &broker
  image: raptormq
  pull_policy: never
  network_mode: host
  restart: on-failure
  stop_grace_period: 60s
  environment:
    REPLICATION: ${REPLICATION:-2m-2s-async}
    NAMESRV_ADDR: 127.0.0.1:9876;127.0.0.1:9877
  entrypoint:
    - sh
    - -c
    # Appends a separate port and store directory to each broker's sample configuration.
    - >-
      (cat ../conf/$$REPLICATION/$$0.properties; echo brokerIP1=127.0.0.1; echo brokerIP2=127.0.0.1;
      echo listenPort=$$1; echo storePathRootDir=/home/rocketmq/store) > /tmp/broker.conf
      && exec sh mqbroker -c /tmp/broker.conf
services:
  namesrv-1:
    image: raptormq
    pull_policy: never
    build: { context: .., dockerfile: docker/Dockerfile }
    network_mode: host
    command: [sh, mqnamesrv]
  namesrv-2:
    image: raptormq
    pull_policy: never
    network_mode: host
    command: [sh, -c, "echo listenPort=9877 > /tmp/namesrv.conf; exec sh mqnamesrv -c /tmp/namesrv.conf"]
  broker-a: { <<: *broker, command: [broker-a, "10911"], volumes: ["broker-a:/home/rocketmq/store"] }
  broker-a-s: { <<: *broker, command: [broker-a-s, "11911"], volumes: ["broker-a-s:/home/rocketmq/store"] }
  broker-b: { <<: *broker, command: [broker-b, "12911"], volumes: ["broker-b:/home/rocketmq/store"] }
  broker-b-s: { <<: *broker, command: [broker-b-s, "13911"], volumes: ["broker-b-s:/home/rocketmq/store"] }
volumes:
  broker-a:
  broker-a-s:
  broker-b:
  broker-b-s:
