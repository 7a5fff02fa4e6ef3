{{/* The pod template of a component. See _component.tpl for the argument. */}}
{{- define "raptormq.pod" -}}
{{- $values := .root.Values -}}
{{- $pod := mergeOverwrite (deepCopy $values.pod) (deepCopy .values.pod) -}}
{{- $selector := include "raptormq.selector" . | fromYaml -}}
{{- $alsoAccept := $values.auth.alsoAccept | default dict -}}
{{- $isRotating := and $alsoAccept.secret .alsoAccepts -}}
metadata:
  labels:
    {{- merge (dict) $selector $pod.labels | toYaml | nindent 4 }}
  annotations:
    {{- merge (dict "checksum/config" (include "raptormq.configData" . | sha256sum)) $pod.annotations | toYaml | nindent 4 }}
spec:
  automountServiceAccountToken: false
  # A Service named "server" would otherwise set the console's SERVER_PORT.
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ .graceSeconds | default 30 }}
  {{- range $key := list "securityContext" "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
  {{- with get $pod $key }}
  {{- dict $key . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- with $values.image.pullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with merge (dict) $pod.affinity (include "raptormq.antiAffinity" (list $pod $selector) | fromYaml) }}
  affinity:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $pod.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range . }}
    - {{ .labelSelector | empty | ternary (merge (dict "labelSelector" (dict "matchLabels" $selector)) .) . | toJson }}
    {{- end }}
  {{- end }}
  containers:
    - name: {{ .role }}
      image: {{ printf "%s:%s" $values.image.repository ($values.image.tag | default .root.Chart.AppVersion) | quote }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      command: [bash, /etc/raptormq/config/start.sh, {{ .role }}]
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: ROCKETMQ_HOME, value: /run/raptormq}
        - {name: ROCKETMQ_LOG_STDOUT, value: "true"}
        - {name: ADMIN_USER, value: {{ $values.auth.adminUser | quote }}}
        - {name: SERVER_USER, value: {{ $values.auth.serverUser | quote }}}
        {{- if $isRotating }}
        - {name: OTHER_ADMIN_USER, value: {{ $alsoAccept.adminUser | default $values.auth.adminUser | quote }}}
        - {name: OTHER_SERVER_USER, value: {{ $alsoAccept.serverUser | default $values.auth.serverUser | quote }}}
        {{- end }}
        {{- if not (has .role (list "namesrv" "controller")) }}
        - {name: NAMESRV_ADDR, value: {{ include "raptormq.namesrvAddr" .root | quote }}}
        {{- end }}
        {{- with $pod.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        {{- range $name, $port := .ports }}
        - {name: {{ $name }}, containerPort: {{ $port }}}
        {{- end }}
      {{- range $kind, $handler := dict "startup" .alive "readiness" .ready "liveness" .alive }}
      {{ $kind }}Probe:
        {{- merge (dict) $handler (get $.values.probes $kind) | toYaml | nindent 8 }}
      {{- end }}
      {{- with .drainSeconds }}
      lifecycle:
        preStop:
          exec:
            command: [sleep, {{ quote . }}]
      {{- end }}
      resources:
        {{- toYaml .values.resources | nindent 8 }}
      securityContext:
        {{- toYaml $pod.containerSecurityContext | nindent 8 }}
      volumeMounts:
        - {name: config, mountPath: /etc/raptormq/config, readOnly: true}
        - {name: auth, mountPath: /etc/raptormq/auth, readOnly: true}
        - {name: server-tls, mountPath: /etc/raptormq/server-tls, readOnly: true}
        {{- if $isRotating }}
        - {name: also-accept, mountPath: /etc/raptormq/also-accept, readOnly: true}
        {{- end }}
        {{- if .values.configSecret }}
        - {name: config-secret, mountPath: /etc/raptormq/config-secret, readOnly: true}
        {{- end }}
        - {name: run, mountPath: /run/raptormq}
        - {name: tmp, mountPath: /tmp}
        {{- if .values.persistence }}
        - {name: data, mountPath: /data}
        {{- end }}
        {{- with $pod.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: config
      configMap: {name: {{ include "raptormq.name" . }}}
    - name: auth
      secret:
        secretName: {{ include "raptormq.secretName" .root | quote }}
        items:
          {{- range .secrets }}
          - {key: {{ . }}, path: {{ . }}}
          {{- end }}
    - name: server-tls
      secret:
        secretName: {{ include "raptormq.tlsSecretName" .root }}
        optional: true
        {{- if eq .role "console" }}
        items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
    {{- if $isRotating }}
    - name: also-accept
      secret:
        secretName: {{ $alsoAccept.secret | quote }}
        items:
          {{- range .alsoAccepts }}
          - {key: {{ . }}, path: {{ . }}}
          {{- end }}
    {{- end }}
    {{- with .values.configSecret }}
    - name: config-secret
      secret: {secretName: {{ quote . }}}
    {{- end }}
    - name: run
      emptyDir: {medium: Memory, sizeLimit: 16Mi}
    - name: tmp
      emptyDir: {}
    {{- if and .values.persistence (not .values.persistence.enabled) }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- with $pod.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}

{{/* Takes (list POD_VALUES SELECTOR). */}}
{{- define "raptormq.antiAffinity" -}}
{{- $pod := first . -}}
{{- $term := dict "topologyKey" $pod.antiAffinityTopologyKey "labelSelector" (dict "matchLabels" (last .)) | toJson -}}
{{- if $pod.affinity.podAntiAffinity -}}
{{- else if eq $pod.antiAffinity "required" -}}
podAntiAffinity:
  requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
{{- else if eq $pod.antiAffinity "preferred" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $term }}}]
{{- end -}}
{{- end -}}

{{/* A probe handler for a path of the metrics port. */}}
{{- define "raptormq.httpProbe" -}}
httpGet: {port: metrics, path: {{ . }}}
{{- end -}}

{{/*
A probe handler for /healthz that also passes in a pod that start.sh holds for maintenance. Takes the metrics port.
The script is not in the ConfigMap, where a rollback could take it away from running pods.
*/}}
{{- define "raptormq.brokerProbe" -}}
exec:
  command:
    - bash
    - -ec
    - |
      [[ ! -e $ROCKETMQ_HOME/maintenance ]] || exit 0
      exec 3<> "/dev/tcp/$POD_IP/{{ . }}"
      printf 'GET /healthz HTTP/1.0\r\n\r\n' >&3
      read -r _ status _ <&3
      cat <&3
      [[ $status == 200 ]]
{{- end -}}

{{/* A probe handler that needs no port, so it works whatever the settings for TLS and paths. */}}
{{- define "raptormq.healthProbe" -}}
exec: {command: [raptormq, health]}
{{- end -}}

{{/* The settings that open the metrics port. With another exporter type, it still serves the probes. */}}
{{- define "raptormq.metricsSettings" -}}
healthCheckEnable: true
metricsPromExporterPort: 5557
{{- end -}}
