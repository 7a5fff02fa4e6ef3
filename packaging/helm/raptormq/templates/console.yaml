{{- if .Values.console.enabled }}
{{- $component := dict "root" . "role" "console" "path" "console" "values" .Values.console
  "defaults" (dict "rocketmq.config.controllerAddr" (include "raptormq.controllerAddr" .))
  "fixed" (dict "server.port" 8080 "rocketmq.config.loginRequired" true "rocketmq.config.dataPath" "/data/console")
  "secrets" (list "admin-password" "console-password")
  "ports" (dict "http" 8080)
  "alive" (include "raptormq.healthProbe" . | fromYaml)
  "ready" (include "raptormq.healthProbe" . | fromYaml)
}}
{{ include "raptormq.configMap" $component }}
---
{{ include "raptormq.statefulSet" $component }}
---
{{ include "raptormq.headlessService" $component }}
---
{{ include "raptormq.service" $component }}
{{- end }}
