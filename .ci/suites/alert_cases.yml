# For `promtool test rules`: the alerts whose conditions take minutes, with their shipped thresholds and delays.
rule_files: [../../distribution/monitoring/alerts.yml]

tests:
  - name: a message that stays in flight fires, a backlog that is being consumed does not
    interval: 1m
    input_series:
      - {series: 'rocketmq_consumer_inflight_messages{consumer_group="stuck", is_system="false"}', values: 1x12}
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{consumer_group="stuck", is_system="false"}', values: 0+60000x12}
      - {series: 'rocketmq_consumer_queueing_latency_milliseconds{consumer_group="stuck", is_system="false"}', values: 0x12}
      - {series: 'rocketmq_consumer_inflight_messages{consumer_group="behind", is_system="false"}', values: 32x12}
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{consumer_group="behind", is_system="false"}', values: 900000x12}
      - {series: 'rocketmq_consumer_queueing_latency_milliseconds{consumer_group="behind", is_system="false"}', values: 899000x12}
    promql_expr_test:
      - expr: count by (consumer_group) (ALERTS{alertname="RaptorMQMessagesStuckInFlight", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{consumer_group="stuck"}', value: 1}]

  - name: unconfirmed sends fire if they go on, not for one timeout
    interval: 1m
    input_series:
      - {series: 'raptormq_unconfirmed_sends_total{reason="slave_not_available"}', values: 0+5x10}
      - {series: 'raptormq_unconfirmed_sends_total{reason="flush_disk_timeout"}', values: 0 0 1x8}
    promql_expr_test:
      - expr: count by (reason) (count_over_time(ALERTS{alertname="RaptorMQSendsUnconfirmed", alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples: [{labels: '{reason="slave_not_available"}', value: 1}]

  - name: rejected connections fire
    interval: 1m
    input_series:
      - {series: 'raptormq_connections_rejected_total{node_id="full"}', values: 0 0 1}
      - {series: 'raptormq_connections_rejected_total{node_id="free"}', values: 0 0 0}
    promql_expr_test:
      - expr: count by (node_id) (ALERTS{alertname="RaptorMQConnectionsRejected", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{node_id="full"}', value: 1}]
