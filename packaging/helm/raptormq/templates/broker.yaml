{{- include "raptormq.validateUpgrade" . }}
{{- $components := list }}
{{- $ports := dict "remoting" 10911 "vip" 10909 "replication" 10912 "metrics" 5557 }}
{{- $taken := list "namesrv" "controller" "proxy" "console" }}
{{ include "raptormq.headlessService" (dict "root" . "role" "broker" "ports" $ports) }}
{{- range $group := .Values.broker.groups }}
{{- if has $group.name $taken }}
{{- fail (printf "broker.groups: the name %s is already used by another group or component" $group.name) }}
{{- end }}
{{- if has $group.name ($.Values.broker.retiredGroups | default list) }}
{{- fail (printf "%s is in both broker.groups and broker.retiredGroups; remove it from one" $group.name) }}
{{- end }}
{{- $taken = append $taken $group.name }}
{{- $values := mergeOverwrite (omit $.Values.broker "groups" | deepCopy) (deepCopy $group) }}
{{- $fixed := dict
  "brokerClusterName" $.Values.clusterName
  "brokerName" $group.name
  "listenPort" 10911
  "haListenPort" 10912
  "storePathRootDir" "/data/store"
  "enableControllerMode" true
  "controllerAddr" (include "raptormq.controllerAddr" $)
  "authenticationEnabled" $.Values.auth.enabled
  "authorizationEnabled" $.Values.auth.enabled
}}
{{- /* A stopping master forwards sends to its successor, and then needs time to flush its store. */}}
{{- $forwardSeconds := div (dig "forwardSendsOnStopMillis" 35000 $values.config | int) 1000 }}
{{- $component := dict "root" $ "role" "broker" "group" $group.name "path" "broker" "values" $values
  "defaults" (dict "metricsExporterType" "PROM" "registerNameServerPeriod" 10000)
  "fixed" (include "raptormq.metricsSettings" $ | fromYaml | merge $fixed)
  "secrets" (list "admin-password" "server-password" "replication-secret")
  "alsoAccepts" (list "replication-secret")
  "ports" $ports
  "alive" (include "raptormq.brokerProbe" $ports.metrics | fromYaml)
  "ready" (include "raptormq.httpProbe" "/readyz" | fromYaml)
  "graceSeconds" (add $forwardSeconds 30)
}}
{{- $components = append $components $component }}
---
{{ include "raptormq.configMap" $component }}
---
{{ include "raptormq.statefulSet" $component }}
---
{{ include "raptormq.disruptionBudget" $component }}
{{- end }}
{{- include "raptormq.validateBuckets" $components }}
{{- include "raptormq.validateMaintenance" $components }}
