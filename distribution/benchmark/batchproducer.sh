#!/bin/sh
# batchproducer.sh [options]: sends to BenchmarkTest and prints throughput and latency, in the background; -h lists the options.
exec sh "$(dirname "$(readlink -f "$0")")/runclass.sh" --background org.apache.rocketmq.example.benchmark.BatchProducer "$@"
