{{- $metrics := dict "root" . "role" "metrics" }}
# Selects the pods that have a port of this name: controllers, brokers and proxies.
apiVersion: v1
kind: Service
metadata:
  {{- include "raptormq.metadata" $metrics | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "raptormq.selector" (dict "root" .) | nindent 4 }}
  ports:
    - {name: metrics, port: 5557, targetPort: metrics}
{{- if .Values.serviceMonitor.enabled }}
{{- if not (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1") }}
{{- fail "serviceMonitor.enabled requires the Prometheus Operator's CRDs; install them first, or give `helm template` the option --api-versions monitoring.coreos.com/v1" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- merge (include "raptormq.metadata" $metrics | fromYaml) (dict "labels" .Values.serviceMonitor.labels) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "raptormq.selector" $metrics | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ .Values.serviceMonitor.job | quote }}}
        # A pod keeps its name when its address changes.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
