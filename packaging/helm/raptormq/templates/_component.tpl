{{/*
The resources that all components have in common. Each template takes a dict that describes the component:

  root          the chart's context
  role          namesrv, controller, broker, proxy or console
  group         the broker name, for brokers
  path, values  where the component's values are, for error messages, and the values themselves
  defaults      settings that `config` may override
  fixed         settings that the chart depends on
  secrets       the keys of the Secret that the role needs
  alsoAccepts   the keys of the Secret `auth.alsoAccept.secret` that the role needs, if any
  ports         container ports by name
  alive, ready  the handlers of the startup and liveness probes, and of the readiness probe
  graceSeconds  terminationGracePeriodSeconds
  drainSeconds  the delay before SIGTERM, if any
*/}}

{{- define "raptormq.configData" -}}
{{- $settings := mergeOverwrite (dict) (.defaults | default dict) .values.config .fixed -}}
start.sh: |
  {{- .root.Files.Get "files/start.sh" | trim | nindent 2 }}
{{- if eq .role "proxy" }}
proxy.json: |
  {{- toPrettyJson $settings | nindent 2 }}
{{- else }}
{{ .role }}.properties: |
  {{- range $key, $value := $settings }}
  {{- /* Unlike toString, toJson prints large numbers without an exponent. */}}
  {{ $key }}={{ kindIs "string" $value | ternary $value (toJson $value) | replace "\\" "\\\\" | replace "\n" "\\n" }}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "raptormq.configMap" -}}
{{- include "raptormq.validateComponent" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "raptormq.metadata" . | nindent 2 }}
data:
  {{- include "raptormq.configData" . | nindent 2 }}
  {{- /* It is not part of the pods' checksum, so that a change restarts none. */}}
  {{- with .values.maintenancePods }}
  maintenance-pods: {{ join "\n" . | quote }}
  {{- end }}
{{- end -}}

{{- define "raptormq.statefulSet" -}}
{{- $checksum := include "raptormq.pod" . | sha256sum -}}
{{- include "raptormq.validateRollout" (list . $checksum) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "raptormq.metadata" . | nindent 2 }}
  annotations:
    checksum/pod: {{ $checksum | quote }}
spec:
  replicas: {{ .values.replicas | default 1 }}
  serviceName: {{ include "raptormq.fullname" .root }}-{{ .role }}-headless
  # A controller or broker may not become ready until the others run. Updates still replace one pod at a time.
  # Evictions ignore minReadySeconds, and so do most versions' updates under this policy. Readiness is delayed instead.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "raptormq.selector" . | nindent 6 }}
  template:
    {{- include "raptormq.pod" . | nindent 4 }}
  {{- if .values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .values.persistence.size }}
  {{- end }}
{{- end -}}

{{/* Gives the pods of a role their DNS names. */}}
{{- define "raptormq.headlessService" -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "raptormq.metadata" (dict "root" .root "role" .role "suffix" (printf "%s-headless" .role)) | nindent 2 }}
spec:
  clusterIP: None
  # Servers must find each other in order to become ready.
  publishNotReadyAddresses: true
  {{- include "raptormq.serviceTarget" . | nindent 2 }}
{{- end -}}

{{/* Balances clients over the ready pods of a role. */}}
{{- define "raptormq.service" -}}
{{- $service := .values.service | default dict -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "raptormq.metadata" . | nindent 2 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  {{- with omit $service "type" "annotations" "selector" "ports" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- $nodePorts := dict }}
  {{- if has $service.type (list "NodePort" "LoadBalancer") }}
  {{- range $service.ports }}
  {{- if kindIs "map" . }}
  {{- $_ := set $nodePorts (toString .name) .nodePort }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- include "raptormq.serviceTarget" (set (pick . "root" "role" "ports") "nodePorts" $nodePorts) | nindent 2 }}
{{- end -}}

{{/* The metrics port has no login, so only the metrics Service lists it. Also takes `nodePorts`, by name. */}}
{{- define "raptormq.serviceTarget" -}}
selector:
  {{- include "raptormq.selector" (pick . "root" "role") | nindent 2 }}
ports:
  {{- range $name, $port := omit .ports "metrics" }}
  - name: {{ $name }}
    port: {{ $port }}
    targetPort: {{ $name }}
    {{- with dig "nodePorts" $name 0 $ }}
    nodePort: {{ . }}
    {{- end }}
  {{- end }}
{{- end -}}

{{- define "raptormq.disruptionBudget" -}}
{{- if .values.disruptionBudget.enabled -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "raptormq.metadata" . | nindent 2 }}
spec:
  maxUnavailable: {{ .values.disruptionBudget.maxUnavailable }}
  {{- if semverCompare ">=1.27.0-0" .root.Capabilities.KubeVersion.Version }}
  # A broker that is not ready may still serve, as with an expired key of its bucket. Other such pods must not block a drain.
  unhealthyPodEvictionPolicy: {{ eq .role "broker" | ternary "IfHealthyBudget" "AlwaysAllow" }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "raptormq.selector" . | nindent 6 }}
{{- end -}}
{{- end -}}
