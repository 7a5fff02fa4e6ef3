{{/* The checks that values.schema.json cannot express, or cannot explain. See _component.tpl for the argument. */}}
{{- define "raptormq.validateComponent" -}}
{{- $name := include "raptormq.name" . -}}
{{- /* Kubernetes appends 11 characters for the label controller-revision-hash, which may have 63. */ -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "the name %s is longer than 52 characters; set a shorter fullnameOverride" $name) -}}
{{- end -}}
{{- $perPod := list "brokerIP1" "brokerIP2" "brokerId" "brokerRole" "controllerDLegerSelfId" "metricsPromExporterHost" "namesrvAddr" -}}
{{- range $key, $_ := .values.config -}}
{{- if regexMatch "(?i)(password|secret|secretkey|credentials|AuthenticationUser|ExporterHeader|socksProxyConfig)$" $key -}}
{{- fail (printf "%s.config.%s would be stored in a ConfigMap; put it into a Secret and name that in %s.configSecret" $.path $key $.path) -}}
{{- end -}}
{{- if or (hasKey $.fixed $key) (has $key $perPod) -}}
{{- fail (printf "%s.config.%s is set by the chart; remove it" $.path $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
