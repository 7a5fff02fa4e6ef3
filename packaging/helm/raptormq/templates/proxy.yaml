{{- if .Values.proxy.enabled }}
{{- $fixed := dict
  "proxyMode" "cluster"
  "rocketMQClusterName" .Values.clusterName
  "remotingListenPort" 8080
  "grpcServerPort" 8081
  "authenticationEnabled" .Values.auth.enabled
}}
{{- /* A terminating pod receives new connections until every node has removed it from the Service. */}}
{{- $drainSeconds := 5 }}
{{- $shutdownSeconds := dig "grpcShutdownTimeSeconds" 30 .Values.proxy.config | int }}
{{- $component := dict "root" . "role" "proxy" "path" "proxy" "values" .Values.proxy
  "defaults" (dict "metricsExporterType" "PROM" "remotingAccessAddr" (include "raptormq.host" (list . "proxy")))
  "fixed" (include "raptormq.metricsSettings" . | fromYaml | merge $fixed)
  "secrets" (list "server-password")
  "ports" (dict "remoting" 8080 "grpc" 8081 "metrics" 5557)
  "alive" (include "raptormq.httpProbe" "/healthz" | fromYaml)
  "ready" (include "raptormq.httpProbe" "/readyz" | fromYaml)
  "drainSeconds" $drainSeconds
  "graceSeconds" (add $drainSeconds $shutdownSeconds 10)
}}
{{ include "raptormq.configMap" $component }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "raptormq.metadata" $component | nindent 2 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  strategy:
    {{- /* With required anti-affinity, there may be no node for an additional pod. */}}
    {{- $isRequired := eq (.Values.proxy.pod.antiAffinity | default .Values.pod.antiAffinity) "required" }}
    rollingUpdate: {maxSurge: 1, maxUnavailable: {{ ternary 1 0 $isRequired }}}
  selector:
    matchLabels:
      {{- include "raptormq.selector" $component | nindent 6 }}
  template:
    {{- include "raptormq.pod" $component | nindent 4 }}
---
{{ include "raptormq.service" $component }}
---
{{ include "raptormq.disruptionBudget" $component }}
{{- end }}
