{{/* Names, labels and addresses. */}}

{{- define "raptormq.fullname" -}}
{{- $default := ternary .Release.Name (printf "%s-raptormq" .Release.Name) (contains "raptormq" .Release.Name) -}}
{{- .Values.fullnameOverride | default $default -}}
{{- end -}}

{{- define "raptormq.secretName" -}}
{{- .Values.auth.existingSecret | default (printf "%s-auth" (include "raptormq.fullname" .)) -}}
{{- end -}}

{{- define "raptormq.tlsSecretName" -}}
{{- include "raptormq.fullname" . }}-server-tls
{{- end -}}

{{/* The DNS name of a Service. Takes (list $ SUFFIX). */}}
{{- define "raptormq.host" -}}
{{- $root := first . -}}
{{- include "raptormq.fullname" $root }}-{{ last . }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain -}}
{{- end -}}

{{/* The address of one pod of a StatefulSet. Takes (list $ ROLE ORDINAL PORT). */}}
{{- define "raptormq.podAddress" -}}
{{- $root := first . -}}
{{- $role := index . 1 -}}
{{- $service := include "raptormq.host" (list $root (printf "%s-headless" $role)) -}}
{{- include "raptormq.fullname" $root }}-{{ $role }}-{{ index . 2 }}.{{ $service }}:{{ last . -}}
{{- end -}}

{{/* Name servers share nothing, so brokers and tools must address each of them. */}}
{{- define "raptormq.namesrvAddr" -}}
{{- range until (int .Values.nameServer.replicas) -}}
{{- if . }};{{ end }}{{ include "raptormq.podAddress" (list $ "namesrv" . 9876) -}}
{{- end -}}
{{- end -}}

{{- define "raptormq.controllerAddr" -}}
{{- range until (int .Values.controller.replicas) -}}
{{- if . }};{{ end }}{{ include "raptormq.podAddress" (list $ "controller" . 9878) -}}
{{- end -}}
{{- end -}}

{{- define "raptormq.controllerPeers" -}}
{{- range $ordinal, $address := splitList ";" (include "raptormq.controllerAddr" .) -}}
{{- if $ordinal }};{{ end }}n{{ $ordinal }}-{{ $address -}}
{{- end -}}
{{- end -}}

{{/* The next three take a dict with `root`, and optionally `role` and `group`. */}}
{{- define "raptormq.selector" -}}
app.kubernetes.io/name: raptormq
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- with .role }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- with .group }}
raptormq/broker-name: {{ . | quote }}
{{- end }}
{{- end -}}

{{- define "raptormq.name" -}}
{{- include "raptormq.fullname" .root }}-{{ .suffix | default .group | default .role -}}
{{- end -}}

{{/* `suffix` overrides the last part of the name. */}}
{{- define "raptormq.metadata" -}}
name: {{ include "raptormq.name" . }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "raptormq.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
  helm.sh/chart: {{ .root.Chart.Name }}-{{ .root.Chart.Version | replace "+" "_" }}
{{- end -}}
