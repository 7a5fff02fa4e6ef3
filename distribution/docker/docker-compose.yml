# Two name servers, two masters and two slaves on this machine: run `docker compose up` in the `docker` directory that
# `raptormq dist` writes. The servers listen only on loopback, and clients use 127.0.0.1:9876;127.0.0.1:9877.
# Sends wait for the slaves, unless you set REPLICATION=2m-2s-async.
# The service namesrv-1 builds the image, so no service pulls it.
x-broker: &broker
  image: raptormq
  pull_policy: never
  network_mode: host
  restart: on-failure
  stop_grace_period: 60s
  environment:
    REPLICATION: ${REPLICATION:-2m-2s-sync}
    NAMESRV_ADDR: 127.0.0.1:9876;127.0.0.1:9877
  entrypoint:
    - sh
    - -c
    # Appends a separate port and store directory to each broker's sample configuration.
    - >-
      (echo '# Generated at each start from docker-compose.yml'; cat ../conf/$$REPLICATION/$$0.properties;
      echo bindAddress=127.0.0.1; echo brokerIP1=127.0.0.1; echo brokerIP2=127.0.0.1;
      echo listenPort=$$1; echo storePathRootDir=/home/rocketmq/store) > /tmp/broker.conf
      && exec sh mqbroker -c /tmp/broker.conf
x-namesrv: &namesrv
  image: raptormq
  pull_policy: never
  network_mode: host
  entrypoint:
    - sh
    - -c
    - >-
      (echo '# Generated at each start from docker-compose.yml'; echo bindAddress=127.0.0.1; echo listenPort=$$0)
      > /tmp/namesrv.conf && exec sh mqnamesrv -c /tmp/namesrv.conf
services:
  namesrv-1:
    <<: *namesrv
    build: { context: .., dockerfile: docker/Dockerfile }
    command: ["9876"]
    volumes: ["namesrv-1:/home/rocketmq/namesrv"]
  namesrv-2: { <<: *namesrv, command: ["9877"], volumes: ["namesrv-2:/home/rocketmq/namesrv"] }
  broker-a: { <<: *broker, command: [broker-a, "10911"], volumes: ["broker-a:/home/rocketmq/store"] }
  broker-a-s: { <<: *broker, command: [broker-a-s, "11911"], volumes: ["broker-a-s:/home/rocketmq/store"] }
  broker-b: { <<: *broker, command: [broker-b, "12911"], volumes: ["broker-b:/home/rocketmq/store"] }
  broker-b-s: { <<: *broker, command: [broker-b-s, "13911"], volumes: ["broker-b-s:/home/rocketmq/store"] }
volumes:
  namesrv-1:
  namesrv-2:
  broker-a:
  broker-a-s:
  broker-b:
  broker-b-s:
