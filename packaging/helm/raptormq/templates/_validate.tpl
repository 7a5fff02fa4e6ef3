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

{{/*
With podManagementPolicy Parallel, Kubernetes deletes pods from the highest ordinal down, and does not look at the lower ones.
So a ready pod above one that is not ready would be deleted, although it may be the only one that serves.
Takes (list COMPONENT POD_CHECKSUM).
*/}}
{{- define "raptormq.validateRollout" -}}
{{- $component := first . -}}
{{- $root := $component.root -}}
{{- $name := include "raptormq.name" $component -}}
{{- $installed := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name -}}
{{- $replicas := dig "spec" "replicas" 0 $installed | int -}}
{{- $isChanged := ne (dig "metadata" "annotations" "checksum/pod" "" $installed) (last .) -}}
{{- $isShrunk := lt ($component.values.replicas | default 1 | int) $replicas -}}
{{- if and (or $isChanged $isShrunk) (not $root.Values.allowUnreadyPods) -}}
{{- $unready := "" -}}
{{- range $ordinal := until $replicas -}}
{{- $podName := printf "%s-%d" $name $ordinal -}}
{{- $pod := lookup "v1" "Pod" $root.Release.Namespace $podName -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) -}}
{{- end -}}
{{- if or (not $isReady) (dig "metadata" "deletionTimestamp" "" $pod) -}}
{{- $unready = $podName -}}
{{- else if $unready -}}
{{- fail (printf "this upgrade would stop the pod %s while %s is not ready; wait for that pod or repair it, or accept an interruption with --set allowUnreadyPods=true" $podName $unready) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A prefix has one writer, so all groups but one would reject sends. Takes the list of the groups' components. */}}
{{- define "raptormq.validateBuckets" -}}
{{- $owners := dict -}}
{{- range . -}}
{{- $config := .values.config -}}
{{- $url := get $config "tieredStoreUrl" | toString | trimSuffix "/" -}}
{{- if and $url (ne (toString $config.tieredStorageLevel) "DISABLE") -}}
{{- /* One URL can name different places, on other volumes or at another server. */ -}}
{{- $volumes := pick .values.pod "extraVolumes" "extraVolumeMounts" -}}
{{- $location := list $url (hasPrefix "file:" $url | ternary $volumes $config.tieredStoreEndpoint) | toJson -}}
{{- if hasKey $owners $location -}}
{{- fail (printf "broker.groups: %s and %s have the same tieredStoreUrl; give each group its own prefix in its config" (get $owners $location) .group) -}}
{{- end -}}
{{- $_ := set $owners $location .group -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes the list of the groups' components. */}}
{{- define "raptormq.validateMaintenance" -}}
{{- $probes := dict -}}
{{- range $component := . -}}
{{- range until (int .values.replicas) -}}
{{- $_ := set $probes (printf "%s-%d" (include "raptormq.name" $component) .) $component.values.probes.startup -}}
{{- end -}}
{{- end -}}
{{- range (first .).root.Values.broker.maintenancePods -}}
{{- if not (hasKey $probes .) -}}
{{- fail (printf "broker.maintenancePods: %s is not a broker's pod; expected one of %s" . (keys $probes | sortAlpha | join ", ")) -}}
{{- end -}}
{{- $probe := get $probes . -}}
{{- $limitSeconds := mul $probe.periodSeconds $probe.failureThreshold -}}
{{- if lt $limitSeconds 3600 -}}
{{- fail (printf "broker.maintenancePods: the startup probe would kill the commands in %s after %d s; first raise broker.probes.startup.failureThreshold to allow an hour or more" . $limitSeconds) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Rejects what a component's `service` cannot override. See _component.tpl for the argument. */}}
{{- define "raptormq.validateService" -}}
{{- $service := .values.service | default dict -}}
{{- $ports := omit .ports "metrics" -}}
{{- if $service.selector -}}
{{- fail (printf "%s.service.selector is set by the chart; remove it" .path) -}}
{{- end -}}
{{- range $entry := $service.ports -}}
{{- if not (hasKey $ports .name) -}}
{{- fail (printf "%s.service.ports: there is no port %s; expected %s" $.path .name (keys $ports | sortAlpha | join " or ")) -}}
{{- end -}}
{{- range $key, $value := pick . "port" "targetPort" -}}
{{- if not (has (toString $value) (list $entry.name (get $ports $entry.name | toString))) -}}
{{- fail (printf "%s.service.ports: the %s of %s is set by the chart; remove it" $.path $key $entry.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
